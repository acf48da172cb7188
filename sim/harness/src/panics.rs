//! Finds out where a panic came from: an `invariant!` of the library, another of its assertions or
//! unwraps, a crate that it uses, or the simulator.

use mooseng_core::seam::Mutex;
use mooseng_sim_world::failure::{OWN_ASSERTION, PANIC};
use std::any::Any;
use std::panic;

/// The message of each panic, and the source file where it happened.
static SEEN: Mutex<Vec<(String, String)>> = Mutex::new(Vec::new());

/// From now on records all panics.
pub fn watch() {
    let previous_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let file = info.location().map_or_else(String::new, |place| place.file().to_owned());
        let seen = (text(info.payload()).to_owned(), file);
        SEEN.lock().push(seen);
        previous_hook(info);
    }));
}

/// The message of a panic.
pub fn text(payload: &(dyn Any + Send)) -> &str {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or(payload.downcast_ref::<&str>().copied()).unwrap_or("a panic")
}

/// The name that stands in place of an oracle's when a run fails with the panic of this message.
pub fn oracle(message: &str) -> String {
    let seen = SEEN.lock();
    let file = seen.iter().find(|(text, _)| text == message).map(|(_, file)| file.as_str());
    named(message, file)
}

fn named(message: &str, file: Option<&str>) -> String {
    match file {
        _ if message.starts_with("invariant: ") => OWN_ASSERTION.to_owned(),
        Some(file) => format!("{PANIC} in {}", place(file)),
        None => PANIC.to_owned(),
    }
}

/// The source file. For a file of another crate, the name of the crate, because the path depends on
/// the machine.
fn place(file: &str) -> &str {
    match file.split_once("/registry/src/") {
        Some((_, rest)) => rest.split('/').nth(1).unwrap_or(rest),
        None => file,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_named_by_its_file_or_crate() {
        let of = |file| named("index 3", Some(file));
        assert_eq!(of("src/wal/mod.rs"), "panic in src/wal/mod.rs");
        let elsewhere = "/home/x/.cargo/registry/src/index.crates.io-1/openraft-0.9.1/src/a.rs";
        assert_eq!(of(elsewhere), "panic in openraft-0.9.1");
        assert_eq!(named("index 3", None), "panic");
        assert_eq!(named("invariant: sorted", Some("src/a.rs")), "own assertion");
    }
}
