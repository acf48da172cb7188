//! Classes of faults. A run may leave some of them out: it draws the same random numbers, but drops
//! each fault of such a class at the moment when it would strike. If a planted bug is caught with a
//! class and never without it, the class is worth having.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// A class of faults that a run can leave out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum FaultClass {
    /// kill -9 of a process.
    Kill,
    /// One machine loses power.
    PowerLoss,
    /// All machines lose power at once.
    Blackout,
    /// Kills and power losses in the middle of a disk call; without this class the machine goes
    /// down at once.
    InsideCall,
    /// Unsynced sectors that a power loss drops; without this class all are kept.
    LostSectors,
    /// Unsynced sectors that a power loss tears; without this class a torn sector keeps its old
    /// bytes.
    TornSectors,
    /// Unsynced changes of names that a power loss drops; without this class all are kept.
    LostNames,
    /// A process is stopped for a while, as by SIGSTOP.
    Pause,
    /// A client is stopped for longer than its session lives.
    ClientFrozen,
    /// Two groups cannot reach each other.
    Partition,
    /// One direction between two groups is cut.
    OneWayCut,
    /// One machine is cut off from all others.
    Isolation,
    /// Frames between two groups vanish in both directions; connections stay open.
    BlackHole,
    /// Frames in one direction vanish.
    HalfOpen,
    /// Messages take up to half a second.
    Lag,
    /// Frames of one link come late.
    SlowLink,
    /// Single requests are lost.
    RequestLost,
    /// Single replies are lost.
    ReplyLost,
    /// Single frames arrive twice.
    FrameDoubled,
    /// Single frames come late.
    FrameDelayed,
    /// Connections break at single frames.
    ConnectionCut,
    /// Handlers are dropped at one of their awaits.
    HandlerDropped,
    /// A wall clock jumps.
    ClockStep,
    /// Wall clocks are wrong from the beginning.
    ClockOffset,
    /// Clocks are too fast or too slow.
    ClockDrift,
    /// Calls of a disk are slow.
    SlowDisk,
    /// Reads of a disk fail.
    EioOnRead,
    /// Writes of a disk fail.
    EioOnWrite,
    /// fsyncs of a disk fail.
    EioOnFsync,
    /// A master's write or fsync fails once.
    MasterEio,
    /// A disk is full.
    FullDisk,
    /// A process has no descriptor left for an open.
    OutOfFiles,
    /// Bits flip on a disk.
    Rot,
    /// Writes go elsewhere in their file.
    MisdirectedWrite,
    /// Reads return data from elsewhere in their file.
    MisdirectedRead,
    /// A chunkserver comes back with an empty disk.
    DiskLost,
    /// A chunkserver comes back with a disk that was taken out of it before.
    OldDisk,
    /// A chunkserver is drained.
    Drain,
    /// A chunkserver is away until it is declared dead.
    LongAway,
    /// A chunkserver joins.
    ServerAdded,
    /// A master joins.
    MasterAdded,
    /// A master loses its disk and joins anew.
    MasterWiped,
    /// A master comes back with nothing but its superblock.
    MasterBare,
    /// A fault point of the library fires: a rare and legal event.
    FaultPoint,
}

use FaultClass::*;

impl FaultClass {
    /// All classes, in the order of their definition.
    pub fn all() -> impl Iterator<Item = FaultClass> {
        FaultClass::value_variants().iter().copied()
    }

    /// Classes that can carry this one: it strikes only when one of them does.
    fn carriers(self) -> &'static [FaultClass] {
        match self {
            InsideCall => &[Kill, PowerLoss],
            LostSectors | TornSectors | LostNames => &[PowerLoss, Blackout],
            OldDisk => &[DiskLost],
            _ => &[],
        }
    }

    /// Whether this class only modifies how its carriers strike.
    fn is_modifier(self) -> bool {
        matches!(self, InsideCall | LostSectors | TornSectors | LostNames)
    }

    /// The classes to leave out so that this class strikes alone. Its carriers stay on. If it is
    /// itself a carrier, the classes that modify it stay on too, because a power loss that loses
    /// nothing does no more than a kill.
    pub fn alone(self) -> BTreeSet<FaultClass> {
        let on = |class: &FaultClass| {
            let modifies_it = class.is_modifier() && class.carriers().contains(&self);
            *class == self
                || self.carriers().contains(class)
                || (!self.is_modifier() && modifies_it)
        };
        FaultClass::all().filter(|class| !on(class)).collect()
    }
}

impl fmt::Display for FaultClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl FromStr for FaultClass {
    type Err = String;

    fn from_str(text: &str) -> Result<FaultClass, String> {
        let found = FaultClass::all().find(|class| class.to_string() == text);
        found.ok_or_else(|| {
            let known: Vec<String> = FaultClass::all().map(|class| class.to_string()).collect();
            format!("{text:?} is not a class of faults; the classes are {}", known.join(", "))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_class_is_found_by_its_own_name() {
        let all: BTreeSet<FaultClass> = FaultClass::all().collect();
        assert_eq!(all.len(), FaultClass::all().count());
        for class in all {
            assert_eq!(class.to_string().parse(), Ok(class));
        }
        assert_eq!(LostSectors.to_string(), "lost-sectors");
        assert!("thunder".parse::<FaultClass>().is_err());
    }

    #[test]
    fn a_class_alone_keeps_its_carriers_and_modifiers() {
        let on = |class: FaultClass| -> Vec<FaultClass> {
            let off = class.alone();
            FaultClass::all().filter(|class| !off.contains(class)).collect()
        };
        assert_eq!(on(Rot), [Rot]);
        assert_eq!(on(Blackout), [Blackout, LostSectors, TornSectors, LostNames]);
        assert_eq!(on(PowerLoss), [PowerLoss, InsideCall, LostSectors, TornSectors, LostNames]);
        assert_eq!(on(LostNames), [PowerLoss, Blackout, LostNames]);
        assert_eq!(on(InsideCall), [Kill, PowerLoss, InsideCall]);
        assert_eq!((on(OldDisk), on(DiskLost)), (vec![DiskLost, OldDisk], vec![DiskLost]));
    }
}
