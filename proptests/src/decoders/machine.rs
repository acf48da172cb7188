//! Applies arbitrary commands to the state machine, and asks it arbitrary queries. Neither may
//! panic: a client's operations enter the replicated log, so a panic at one of them would stop
//! every master.

use super::Reader;
use super::bytes::put_number;
use crate::machine::run_seed;
use mooseng_core::ids::{LogIndex, Term};
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, query::Query};
use mooseng_namespace::Namespace;
use mooseng_tables::Db;
use prost::Message;
use std::sync::{Arc, OnceLock};

/// Number of operations that have been applied before an input.
const STEPS: u32 = 40;
/// Of one input, at most this many commands are applied.
const COMMANDS_MAX: usize = 32;

/// The log of a short run with random operations of clients and masters.
pub(super) fn commands() -> Vec<pb::Command> {
    static COMMANDS: OnceLock<Vec<pb::Command>> = OnceLock::new();
    let run = || run_seed(5, STEPS, Limits::tiny()).log.into_iter().map(|(_, c, ..)| c).collect();
    COMMANDS.get_or_init(run).clone()
}

/// The state machine after these commands.
pub(super) fn base() -> Namespace {
    let mut namespace = Namespace::new(Db::memory(), Arc::new(Limits::tiny()));
    for (index, command) in (1..).zip(commands()) {
        namespace.apply(Term(1), LogIndex(index), &command).expect("tables in memory");
    }
    namespace
}

/// The input is a list of commands, each with its length before it.
pub(super) fn run_commands(input: &[u8]) {
    let mut rest = Reader(input);
    let mut decoded = Vec::new();
    while !rest.is_empty() && decoded.len() < COMMANDS_MAX {
        let len = rest.number(2);
        match pb::Command::decode(rest.take(len)) {
            Ok(command) => decoded.push(command),
            Err(_) => break,
        }
    }
    if decoded.is_empty() {
        return;
    }
    let mut namespace = base();
    let mut index = 1_000;
    for command in decoded {
        index += 1;
        let outcomes = namespace.apply(Term(2), LogIndex(index), &command);
        let outcomes = outcomes.expect("tables in memory");
        assert_eq!(outcomes.len(), command.proposals.len(), "each proposal is answered");
        if let Err(broken) = mooseng_namespace::check(namespace.db()) {
            panic!("{broken} after {command:?}");
        }
    }
}

/// The commands of [`commands`], eight in each seed.
pub(super) fn command_seeds() -> Vec<Vec<u8>> {
    let packed = |commands: &[pb::Command]| {
        let mut seed = Vec::new();
        for command in commands {
            let bytes = command.encode_to_vec();
            put_number(&mut seed, bytes.len(), 2);
            seed.extend_from_slice(&bytes);
        }
        seed
    };
    let all = commands();
    all.chunks(8).map(packed).collect()
}

/// One query of each kind.
pub(super) fn queries() -> pb::QueryRequest {
    let all = [
        Query::Lookup(pb::LookupQuery { parent: 1, name: "a".into() }),
        Query::Getattr(pb::GetattrQuery { inode: 1 }),
        Query::Readdir(pb::ReaddirQuery {
            inode: 1,
            cookie: 3,
            limit: 9,
            with_attrs: true,
            reads_max: 0,
        }),
        Query::Readlink(pb::ReadlinkQuery { inode: 2 }),
        Query::Extents(pb::ExtentsQuery { inode: 2, from: 0, to: 9_000, limit: 5 }),
        Query::Getxattr(pb::GetxattrQuery { inode: 2, name: "user.a".into() }),
        Query::Listxattr(pb::ListxattrQuery { inode: 2 }),
        Query::Object(pb::ObjectQuery {
            with_claims: true,
            setting: "cors".into(),
            age_s: 1,
            inode: 1,
            path: "a/b".into(),
            is_anonymous: true,
            with_settings: true,
            public_url: "a".into(),
        }),
        Query::Keys(Box::new(pb::KeysQuery {
            inode: 1,
            delimiter: "/".into(),
            from: "a-".into(),
            limit: 9,
            ..Default::default()
        })),
        Query::Statfs(pb::StatfsQuery::default()),
        Query::Chunks(pb::ChunksQuery { chunks: vec![1, 2, 3] }),
        Query::Classes(pb::ClassesQuery {}),
        Query::Lock(pb::LockQuery {
            lock: Some(pb::Lock { inode: 2, kind: 1, last: 9, ..Default::default() }),
            session: 1,
            request: 0,
        }),
    ];
    let queries = all
        .into_iter()
        .map(|query| pb::Query { query: Some(query), ..Default::default() })
        .collect();
    pb::QueryRequest { queries, ..Default::default() }
}

pub(super) fn run_queries(input: &[u8]) {
    static BASE: OnceLock<Namespace> = OnceLock::new();
    let Ok(request) = pb::QueryRequest::decode(input) else { return };
    let base = BASE.get_or_init(base);
    for query in &request.queries {
        let result = mooseng_namespace::query(base.db(), query);
        drop(result.expect("tables in memory"));
    }
}

pub(super) fn query_seeds() -> Vec<Vec<u8>> {
    let all = queries();
    let one = |query: &pb::Query| {
        pb::QueryRequest { queries: vec![query.clone()], ..all.clone() }.encode_to_vec()
    };
    all.queries.iter().map(one).chain([all.encode_to_vec()]).collect()
}
