//! Runs random operations on the state machine and on the model. Every operation must have the same
//! result on both, and all invariants of the state machine must hold after it.

use mooseng_core::limits::Limits;
use mooseng_namespace::Namespace;
use mooseng_proptests::machine::{Machine, run_seed, step};
use mooseng_proptests::{ModelFs, OpGen, Tape};
use mooseng_tables::Db;
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any};
use proptest::proptest;
use std::sync::Arc;

/// Runs one step for each list of choices.
fn run_tapes(tapes: &[Vec<u32>], limits: Limits) -> Machine {
    let mut machine = Machine::new(limits);
    let mut model = ModelFs::new(1000);
    let mut generator = OpGen::default();
    for tape in tapes {
        step(&mut machine, &mut model, &mut generator, &mut Tape(tape));
        machine.compare(&model);
    }
    machine
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, max_shrink_iters: 20_000, ..ProptestConfig::default() })]

    #[test]
    fn short_programs_agree_with_the_model(tapes in vec(vec(any::<u32>(), 12..20), 1..60)) {
        run_tapes(&tapes, Limits::tiny());
    }
}

#[test]
fn long_programs_agree_with_the_model() {
    for seed in 0..24 {
        run_seed(seed, 400, Limits::tiny());
    }
}

#[test]
fn snapshots_agree_with_copies_of_the_model() {
    for seed in 0..8 {
        let kept = mooseng_proptests::machine::history::run_seed(seed, 300, Limits::tiny());
        assert!(kept > 20, "seed {seed} has kept only {kept} rows");
    }
}

#[test]
fn accounts_sums_and_the_trash_agree_with_the_rows() {
    let run = |seed| mooseng_proptests::machine::history::run_with_trash(seed, 400, Limits::tiny());
    assert!((0..4).map(run).sum::<usize>() > 12, "hardly a name was removed");
}

proptest::proptest! {
    #[test]
    fn an_entry_of_the_trash_gives_back_its_time_and_name(time_ns: u64, is_routine: bool, name: Vec<u8>, at in 0..31_usize, byte: u8) {
        use mooseng_core::posix::trash::Entry;
        let entry = Entry { time_ns, is_routine, name: &name };
        let mut text = entry.text();
        assert_eq!(Entry::parse(&text), Some(entry));
        text[at] = byte;
        assert_eq!(Entry::parse(&text) == Some(entry), text == entry.text());
    }

    #[test]
    fn the_text_of_a_remover_gives_back_its_fields(user: Option<u32>, host: String, agent: Option<String>) {
        use mooseng_core::posix::trash::Remover;
        let remover = Remover { user, host, agent };
        assert_eq!(Remover::parse(remover.text().as_bytes()), Some(remover));
    }

    #[test]
    fn only_the_text_of_a_cursor_gives_back_that_cursor(numbers: [u64; 4], rest in "[-0-9a-z ]{1,9}") {
        use mooseng_core::posix::feed::Start;
        let [dir, volume, id, serial] = numbers;
        let start = Start::After(mooseng_core::pb::FeedCursor { dir, volume, id, serial });
        assert_eq!(Start::parse(&start.to_string()), Some(start));
        assert_ne!(Start::parse(&format!("{start}-{rest}")), Some(start));
    }
}

#[test]
fn production_limits_agree_with_the_model() {
    for seed in 100..108 {
        run_seed(seed, 300, Limits::production());
    }
}

#[test]
fn limits_in_the_log_override_those_of_the_master() {
    use mooseng_core::pb::{self, proposal::Kind};
    let limits = pb::ApplyLimits {
        batch_ops_max: 10,
        replies_kept: 10,
        inode_range: 10,
        inline_bytes_max: 100,
        inline_total_bytes_max: 100,
        extents_max: 10,
        purge_extents: 10,
    };
    let command = pb::Command {
        time_ns: 5,
        rules: 0,
        frugal: false,
        proposals: vec![pb::Proposal {
            kind: Some(Kind::InitCluster(pb::InitClusterCmd {
                history: 0,
                cluster: vec![1; 16].into(),
                default_layout: Some(pb::Layout { data: 1, parity: 0 }),
                cluster_epoch: 0,
                limits: Some(limits),
            })),
        }],
        ..Default::default()
    };
    let hash = |config: Limits| {
        let mut ns = Namespace::new(Db::memory(), Arc::new(config));
        ns.apply(mooseng_core::ids::Term(1), mooseng_core::ids::LogIndex(1), &command)
            .expect("tables");
        ns.db().hash()
    };
    assert_eq!(hash(Limits::tiny()), hash(Limits::production()));
}

/// The same log must lead to the same states on a master that writes checkpoints and restarts from
/// them.
#[cfg(not(feature = "sim"))]
#[expect(clippy::disallowed_methods, reason = "the test makes and removes a directory")]
mod on_disk {
    use mooseng_core::ids::{LogIndex, Term};
    use mooseng_core::limits::Limits;
    use mooseng_core::pb::{CheckpointMeta, RaftLogId};
    use mooseng_core::seam::Disk;
    use mooseng_core::seam::real::RealDisk;
    use mooseng_namespace::{Namespace, check};
    use mooseng_proptests::machine::run_seed;
    use mooseng_proptests::{Draw, SplitMix};
    use mooseng_tables::Db;
    use std::sync::Arc;

    /// Opens the state machine from its last checkpoint. Also returns the last log index in it.
    fn open(disk: &Arc<dyn Disk>) -> (Namespace, u64) {
        let limits = Limits::tiny();
        let (db, meta) = Db::open(disk.clone(), "tables", &limits).expect("open");
        let applied = meta.and_then(|meta| meta.last_applied).map_or(0, |id| id.index);
        (Namespace::new(db, Arc::new(limits)), applied)
    }

    #[test]
    fn checkpoints_and_restarts_change_nothing() {
        let path = std::env::temp_dir().join(format!("mooseng-replay-{}", std::process::id()));
        for seed in 300..303 {
            let _ = std::fs::remove_dir_all(&path);
            let disk: Arc<dyn Disk> = RealDisk::create(&path).expect("create");
            let log = run_seed(seed, 250, Limits::tiny()).log;
            let mut draw = SplitMix(seed);
            let (mut ns, mut applied) = open(&disk);
            let mut restarts = 0;
            let mut pending = None;
            while (applied as usize) < log.len() {
                let (index, command, outcomes, hash) = &log[applied as usize];
                let again = ns.apply(Term(1), LogIndex(*index), command).expect("apply");
                assert_eq!((&again, ns.db().hash()), (outcomes, *hash), "command {index}");
                applied = *index;
                if draw.chance(1, 20) && pending.is_none() {
                    let last_applied = Some(RaftLogId { term: 1, node: 1, index: applied });
                    let meta = CheckpointMeta { last_applied, ..CheckpointMeta::default() };
                    pending = ns.db_mut().begin_checkpoint(meta, false);
                } else if draw.chance(1, 10)
                    && let Some(mut checkpoint) = pending.take()
                {
                    let finished = checkpoint.write().expect("write");
                    drop(ns.db_mut().finish_checkpoint(finished));
                    check(ns.db()).expect("all invariants");
                } else if draw.chance(1, 60) && restarts < 20 {
                    restarts += 1;
                    pending = None;
                    drop(ns);
                    (ns, applied) = open(&disk);
                    assert_eq!(
                        ns.db().hash(),
                        applied.checked_sub(1).map_or(0, |i| log[i as usize].3)
                    );
                }
            }
            check(ns.db()).expect("all invariants");
            assert_eq!(ns.db().hash(), ns.db().view().hash_of_rows().expect("rows"));
            assert!(restarts > 3, "{restarts} restarts");
        }
        let _ = std::fs::remove_dir_all(&path);
    }
}
