//! Programs, and how a seed draws one. A step names no descriptor or mapping: it picks among those
//! that fit, modulo their number, and makes one if none fits. So every sub-list of a program is a
//! program.

use std::collections::BTreeSet;

pub const PAGE: usize = 4096;
/// Actors are numbered below this. Even ones use the first mount, odd ones the second.
pub const ACTORS: usize = 8;
const ON_ONE_MOUNT: [usize; 4] = [0, 2, 4, 6];
const ON_BOTH_MOUNTS: [usize; 4] = [0, 1, 2, 3];

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Verb {
    Open,
    Close,
    SetFlags,
    Read,
    Write,
    /// A write from a buffer whose end is not readable.
    BadBuffer,
    /// A write across RLIMIT_FSIZE.
    SizeLimit,
    /// A write of more than the volume's quota.
    OverQuota,
    MapShared,
    MapPrivate,
    Unmap,
    Load,
    Store,
    Msync,
    CopyRange,
    SeekEnd,
    SeekData,
    SeekHole,
    Allocate,
    KeepSize,
    PunchHole,
    ZeroRange,
    Truncate,
    Fstat,
    Fsync,
    Flock,
    PosixLock,
    OfdLock,
    Unlock,
    DropCache,
}

/// Verbs that a seed switches on or off together. A verb is listed several times to make it more
/// frequent.
const GROUPS: [&[Verb]; 16] = {
    use Verb::*;
    [
        &[Open, Open, Close],
        &[SetFlags],
        &[BadBuffer, BadBuffer],
        &[SizeLimit],
        &[OverQuota],
        &[MapShared, Load, Load, Store, Store, Store],
        &[MapPrivate, Load],
        &[Store, Store, Msync, Unmap],
        &[CopyRange, CopyRange],
        &[SeekEnd],
        &[SeekData, SeekHole],
        &[Allocate, KeepSize, PunchHole, ZeroRange],
        &[Truncate, Truncate, Truncate],
        &[Fstat, Fsync],
        &[Flock, PosixLock, OfdLock, Unlock],
        &[DropCache, DropCache],
    ]
};

/// The system call that moves the bytes of a read or write.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Way {
    Positioned,
    Plain,
    Vector,
    PositionedVector,
    RwfAppend,
    Aio,
    Uring,
    Sendfile,
    Splice,
}

const WAYS: [Way; 9] = {
    use Way::*;
    [Positioned, Plain, Vector, PositionedVector, RwfAppend, Aio, Uring, Sendfile, Splice]
};

/// The call by which written bytes become visible to the other mount.
#[derive(Clone, Copy, Debug, PartialEq)]
#[expect(
    clippy::enum_variant_names,
    reason = "steps are chosen by name, and some verbs have the short ones"
)]
pub enum Handover {
    ByFsync,
    ByFdatasync,
    ByClose,
    ByUnlock,
}

const HANDOVERS: [Handover; 4] =
    [Handover::ByFsync, Handover::ByFdatasync, Handover::ByClose, Handover::ByUnlock];

const FLAGS: [(i32, &str); 6] = [
    (libc::O_APPEND, "O_APPEND"),
    (libc::O_DIRECT, "O_DIRECT"),
    (libc::O_DSYNC, "O_DSYNC"),
    (libc::O_SYNC & !libc::O_DSYNC, "O_SYNC"),
    (libc::O_TRUNC, "O_TRUNC"),
    (libc::O_CREAT, "O_CREAT"),
];

fn flag_names(flags: i32) -> impl Iterator<Item = &'static str> {
    FLAGS.into_iter().filter(move |(flag, _)| flags & flag != 0).map(|(_, name)| name)
}

/// The flags of a descriptor, as a C program writes them.
pub fn flags_text(flags: i32) -> String {
    let access = ["O_RDONLY", "O_WRONLY", "O_RDWR"][(flags & libc::O_ACCMODE) as usize];
    std::iter::once(access).chain(flag_names(flags)).collect::<Vec<_>>().join("|")
}

/// Whether a descriptor with these flags allows this access mode.
pub fn allows(flags: i32, access: Option<i32>) -> bool {
    access.is_none_or(|access| [access, libc::O_RDWR].contains(&(flags & libc::O_ACCMODE)))
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Place {
    FromStart(usize),
    FromEnd(isize),
}

impl Place {
    pub fn offset(self, size: usize) -> usize {
        match self {
            Place::FromStart(offset) => offset,
            Place::FromEnd(distance) => size.saturating_add_signed(distance),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Step {
    pub verb: Verb,
    pub actor: usize,
    /// 0, 1 or 2. Each mode says which file that means.
    pub file: usize,
    /// Chooses the descriptor or mapping, and the details of a verb.
    pub pick: usize,
    pub way: Way,
    /// For `Open` and `SetFlags`, and for the descriptor that the step opens if none fits.
    pub flags: i32,
    pub at: Place,
    pub len: usize,
    pub handover: Handover,
}

impl Step {
    pub fn mount(&self) -> usize {
        self.actor % 2
    }

    /// The index of one of the items that fit.
    pub fn choose<T>(&self, items: &[T], fits: impl Fn(&T) -> bool) -> Option<usize> {
        let fitting: Vec<usize> = (0..items.len()).filter(|index| fits(&items[*index])).collect();
        fitting.get(self.pick % fitting.len().max(1)).copied()
    }

    /// The flags of the descriptor that the step opens if none has this access mode.
    pub fn flags_for(&self, access: Option<i32>) -> i32 {
        let flags = self.flags & !libc::O_TRUNC;
        if allows(flags, access) { flags } else { flags & !libc::O_ACCMODE | libc::O_RDWR }
    }

    /// The names of what it uses, apart from the plainest way and hand-over.
    pub fn kinds(&self) -> BTreeSet<String> {
        let named = format!("{:?} {:?} {:?}", self.verb, self.way, self.handover);
        let named = named.split(' ').filter(|name| !["Positioned", "ByFsync"].contains(name));
        named.map(str::to_owned).chain(flag_names(self.flags).map(str::to_owned)).collect()
    }

    /// Changes that each make a step plainer.
    pub const SIMPLIFICATIONS: [fn(&mut Step); 7] = [
        |step| (step.flags, step.handover) = (libc::O_RDWR, Handover::ByFsync),
        |step| step.way = Way::Positioned,
        |step| step.handover = Handover::ByFsync,
        |step| step.flags &= !(libc::O_SYNC | libc::O_CREAT),
        |step| step.flags &= !libc::O_TRUNC,
        |step| step.flags &= !libc::O_APPEND,
        |step| step.flags &= !libc::O_DIRECT,
    ];
}

#[derive(Clone)]
pub struct Program {
    /// Offsets and lengths are drawn up to this number of bytes.
    pub scale: usize,
    pub steps: Vec<Step>,
}

impl Program {
    /// A program that runs once.
    pub fn draw_long(seed: u64) -> Program {
        let mut dice = Dice(seed);
        let swarm = Swarm::draw(&mut dice);
        let mut actor = 0;
        let mut step = |verb: Option<Verb>| {
            if verb.is_some() || dice.below(2) == 0 {
                actor = dice.one_of(&swarm.actors);
            }
            let verb = verb.unwrap_or_else(|| dice.one_of(&swarm.verbs));
            swarm.step(&mut dice, verb, actor)
        };
        // Descriptors that are older than the file's content have the most to learn.
        let opens = [Some(Verb::Open); 3];
        let steps = opens.into_iter().chain([None; 37]).map(&mut step).collect();
        Program { scale: swarm.scale, steps }
    }

    /// A program whose actors repeat their steps. Each has few verbs, so that some loops are quick.
    pub fn draw_loops(seed: u64) -> Program {
        let mut dice = Dice(seed);
        let swarm = Swarm::draw(&mut dice);
        let actors = if dice.below(4) == 0 { &ON_ONE_MOUNT } else { &swarm.actors };
        let mut steps = Vec::new();
        for actor in actors {
            let verbs = dice.one_of(&[1, 2, 3, 8]);
            let verbs: Vec<Verb> = (0..verbs).map(|_| dice.one_of(&swarm.verbs)).collect();
            for verb in verbs.repeat(2) {
                steps.push(swarm.step(&mut dice, verb, *actor));
            }
        }
        Program { scale: swarm.scale, steps }
    }

    pub fn kinds(&self) -> BTreeSet<String> {
        self.steps.iter().flat_map(Step::kinds).collect()
    }
}

/// What one program draws from. Each seed leaves much out, so that the rest meets often.
struct Swarm {
    scale: usize,
    actors: [usize; 4],
    files: Vec<usize>,
    verbs: Vec<Verb>,
    ways: Vec<Way>,
    flags: Vec<i32>,
    handovers: Vec<Handover>,
}

impl Swarm {
    fn draw(dice: &mut Dice) -> Swarm {
        let scale = dice.one_of(&[3, 3, 16, 16, 16, 160, 400]) * PAGE;
        let mut verbs = dice.some_of(&GROUPS, 3).concat();
        verbs.extend([Verb::Read, Verb::Write].repeat(3));
        // Only the write that is meant to must exceed the quota.
        verbs.retain(|verb| *verb != Verb::OverQuota || scale <= 16 * PAGE);
        let flags = [libc::O_APPEND, libc::O_DIRECT, libc::O_DSYNC, libc::O_SYNC, libc::O_TRUNC];
        Swarm {
            scale,
            actors: if dice.below(5) == 0 { ON_ONE_MOUNT } else { ON_BOTH_MOUNTS },
            files: [vec![0, 0], dice.some_of(&[0, 1, 2], 2)].concat(),
            verbs,
            ways: dice.some_of(&WAYS, 3),
            flags: dice.some_of(&[&flags[..], &[libc::O_CREAT]].concat(), 2),
            handovers: dice.some_of(&HANDOVERS, 2),
        }
    }

    fn step(&self, dice: &mut Dice, verb: Verb, actor: usize) -> Step {
        let access = dice.one_of(&[libc::O_RDONLY, libc::O_WRONLY, libc::O_RDWR, libc::O_RDWR]);
        let flags = self.flags.iter().filter(|_| dice.below(2) == 0).fold(access, |a, b| a | b);
        let way = match (verb, dice.one_of(&self.ways)) {
            (Verb::Read, Way::RwfAppend) => Way::Positioned,
            // These two write from another file, which the trouble would hit first.
            (Verb::BadBuffer | Verb::SizeLimit, Way::Sendfile | Way::Splice) => Way::Positioned,
            (Verb::Read | Verb::Write | Verb::OverQuota, way) => way,
            (Verb::BadBuffer | Verb::SizeLimit, way) => way,
            _ => Way::Positioned,
        };
        let at = match dice.below(8) {
            0 | 1 => Place::FromStart(0),
            2 => Place::FromEnd(0),
            3 => Place::FromEnd(self.amount(dice) as isize / 2),
            4 => Place::FromEnd(-(self.amount(dice) as isize)),
            _ => Place::FromStart(self.amount(dice)),
        };
        Step {
            verb,
            actor,
            file: dice.one_of(&self.files),
            pick: dice.below(720),
            way,
            flags: if access == libc::O_RDONLY { flags & !libc::O_TRUNC } else { flags },
            at,
            len: self.amount(dice),
            handover: dice.one_of(&self.handovers),
        }
    }

    fn amount(&self, dice: &mut Dice) -> usize {
        match dice.below(5) {
            0 => 1 + dice.below(200),
            1 => self.scale,
            2 => (1 + dice.below(self.scale / PAGE)) * PAGE,
            _ => 1 + dice.below(self.scale),
        }
    }
}

/// SplitMix64.
struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    fn one_of<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    /// Each item with a chance of one in `odds`, and at least one.
    fn some_of<T: Copy>(&mut self, items: &[T], odds: usize) -> Vec<T> {
        let some: Vec<T> = items.iter().copied().filter(|_| self.below(odds) == 0).collect();
        if some.is_empty() { vec![self.one_of(items)] } else { some }
    }
}

/// Bytes for writes, none of them zero. Pieces that begin at different places differ.
pub fn text(from: usize, len: usize) -> &'static [u8] {
    /// A prime, so that no shift by pages gives the same bytes.
    const PERIOD: usize = 65_521;
    static TEXT: std::sync::LazyLock<Vec<u8>> = std::sync::LazyLock::new(|| {
        let mut dice = Dice(0);
        (0..PERIOD).map(|_| 1 + dice.below(255) as u8).collect::<Vec<_>>().repeat(100)
    });
    &TEXT[from % PERIOD..][..len]
}
