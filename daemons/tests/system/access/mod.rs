//! Who gets into a cluster, what each key may do there, and peers that do not follow the protocol.

mod admission;
mod callers;
mod exports;
mod greedy;
mod hostile;
mod readers;
