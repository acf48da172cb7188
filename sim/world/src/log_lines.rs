//! Prints the library's own log between the lines of the timeline, for an engineer who looks into
//! one run: set `MOOSENG_LOG=debug` and run a single seed. These lines are not part of the trace,
//! so printing them does not change the run.

use crate::trace;
use crate::world::here;
use std::fmt::{Debug, Write};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

struct Printer(Level);

struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        _ = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
    }
}

impl Subscriber for Printer {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let ours = metadata.target().starts_with("mooseng");
        // Only warnings and errors of openraft: it writes too many other lines.
        let raft = metadata.target().starts_with("openraft") && *metadata.level() <= Level::WARN;
        *metadata.level() <= self.0 && (ours || raft)
    }

    fn new_span(&self, _span: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut text = Text(String::new());
        event.record(&mut text);
        let ns = trace::now_ns();
        let target = event.metadata().target();
        let s = ns / 1_000_000_000;
        let us = ns / 1000 % 1_000_000;
        println!("{s:>4}.{us:06} {:<6} [{target}]{}", here(), text.0);
    }

    fn enter(&self, _span: &Id) {}

    fn exit(&self, _span: &Id) {}
}

/// Prints the library's log from the level that `MOOSENG_LOG` names, if it is set. Fails if it
/// names none.
pub fn install() -> Result<(), String> {
    let text = std::env::var("MOOSENG_LOG").unwrap_or_default();
    if text.is_empty() || text == "off" {
        return Ok(());
    }
    let wrong = |_| format!("MOOSENG_LOG is {text:?}; use error, warn, info, debug or trace");
    let printer = Printer(text.parse().map_err(wrong)?);
    tracing::subscriber::set_global_default(printer).map_err(|error| error.to_string())
}
