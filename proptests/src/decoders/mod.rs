//! All decoders of bytes from the network and from disks, for the property tests and the fuzzer.
//! Each takes any bytes, must not panic, and checks the decoded values.
//!
//! Nearly every input would fail at a checksum. If the first byte of an input is odd, the checksums
//! in the rest are corrected first, so that the code behind them runs too.

mod acls;
mod backups;
mod bytes;
mod credentials;
mod disks;
mod frames;
mod machine;
mod messages;
mod policies;
mod rows;
mod stores;

pub use bytes::Reader;
pub use frames::frame_count;

/// A decoder.
#[derive(Clone, Copy, Debug)]
pub struct Decoder {
    /// Its name. The fuzzer's target and corpus have the same name.
    pub name: &'static str,
    /// The bytes that it reads.
    pub about: &'static str,
    /// Runs it on an input.
    pub run: fn(&[u8]),
    /// Valid inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Bytes of memory that it may use at once, in addition to 16 times the size of its input.
    pub fixed_bytes: usize,
}

// Values of `fixed_bytes`.

/// Memory for errors and small values.
const LITTLE: usize = 4 << 10;
/// Memory that the decoder of frames reserves when a header claims a long frame, and its read
/// buffer.
const FRAME: usize = (1 << 20) + (80 << 10);
/// Caches of the log and the store, and the files of the disk.
const DISK: usize = 2 << 20;
/// The longest policy as a tree of JSON, in which each object has a node of its own.
const JSON: usize = 4 << 20;
/// A state machine with its tables, and the largest answer.
const STATE: usize = 8 << 20;

/// All decoders.
pub const ALL: &[Decoder] = &[
    Decoder {
        name: "frames",
        about: "a stream of frames and the message in each",
        run: frames::run,
        seeds: frames::seeds,
        fixed_bytes: FRAME + LITTLE,
    },
    Decoder {
        name: "messages",
        about: "one message of a call, of the log or of a disk",
        run: messages::run,
        seeds: messages::seeds,
        fixed_bytes: LITTLE,
    },
    Decoder {
        name: "records",
        about: "framed records and the message in each",
        run: messages::run_records,
        seeds: messages::record_seeds,
        fixed_bytes: LITTLE,
    },
    Decoder {
        name: "credentials",
        about: "a credential file or a token",
        run: credentials::run,
        seeds: credentials::seeds,
        fixed_bytes: LITTLE,
    },
    Decoder {
        name: "acls",
        about: "an ACL as an extended attribute",
        run: acls::run,
        seeds: acls::seeds,
        fixed_bytes: LITTLE,
    },
    Decoder {
        name: "policies",
        about: "the policy of a bucket",
        run: policies::run,
        seeds: policies::seeds,
        fixed_bytes: JSON,
    },
    Decoder {
        name: "rows",
        about: "keys and rows of the tables",
        run: rows::run,
        seeds: rows::seeds,
        fixed_bytes: LITTLE,
    },
    Decoder {
        name: "log",
        about: "a directory of log segments and the vote",
        run: disks::run_log,
        seeds: disks::log_seeds,
        fixed_bytes: DISK,
    },
    Decoder {
        name: "replicas",
        about: "a chunkserver's disk",
        run: disks::run_replicas,
        seeds: disks::replica_seeds,
        fixed_bytes: DISK,
    },
    Decoder {
        name: "backups",
        about: "a backup, restored and checked",
        run: backups::run,
        seeds: backups::seeds,
        fixed_bytes: STATE,
    },
    Decoder {
        name: "stores",
        about: "a store of `mooseng send`, verified and restored",
        run: stores::run,
        seeds: stores::seeds,
        fixed_bytes: STATE,
    },
    Decoder {
        name: "commands",
        about: "commands of the log, applied",
        run: machine::run_commands,
        seeds: machine::command_seeds,
        fixed_bytes: STATE,
    },
    Decoder {
        name: "queries",
        about: "queries of clients, answered",
        run: machine::run_queries,
        seeds: machine::query_seeds,
        fixed_bytes: STATE,
    },
];

/// The decoder of this name.
pub fn find(name: &str) -> &'static Decoder {
    ALL.iter().find(|decoder| decoder.name == name).expect("a decoder of this name")
}

/// Splits the first byte off an input. Its lowest bit says whether to correct the checksums in the
/// rest; the other seven bits are a number that some decoders use to choose what to decode.
fn split(input: &[u8]) -> (bool, u8, &[u8]) {
    let (first, rest) = input.split_first().map_or((0, input), |(first, rest)| (*first, rest));
    (first & 1 == 1, first >> 1, rest)
}

/// The inverse of [`split`].
fn with_first(correct: bool, number: u8, rest: &[u8]) -> Vec<u8> {
    [&[number << 1 | u8::from(correct)], rest].concat()
}
