//! Lists the public methods of `mooseng::fs` and of the objects as enums. The generators of
//! `src/everything/calls` match over these, so a new method does not compile until it is drawn.
#![expect(clippy::disallowed_methods, reason = "a build script reads the real sources")]

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var_os("CARGO_FEATURE_SIM").is_some() {
        list("fs", &["Filesystem", "File", "ReadDir"])?;
        list("objects", &["Store", "Bucket", "Object", "Upload", "Writer", "Sweeper"])?;
    }
    Ok(())
}

/// Writes the enum `Method` for these types of a folder. It relies on rustfmt's indentation.
fn list(folder: &str, types: &[&str]) -> io::Result<()> {
    let dir = format!("../../../src/{folder}");
    println!("cargo::rerun-if-changed={dir}");
    let mut variants = BTreeSet::new();
    for entry in fs::read_dir(dir)? {
        let text = fs::read_to_string(entry?.path())?;
        for block in text.split("\nimpl ").skip(1).filter_map(|it| it.split("\n}").next()) {
            let head = block.split(" {").next().unwrap_or_default();
            let owner = head.rsplit(' ').next().unwrap_or_default();
            if types.contains(&owner) {
                let methods = block.lines().filter_map(method);
                variants.extend(methods.map(|name| format!("{owner}{}", camel_case(name))));
            }
        }
    }
    let variants = Vec::from_iter(variants).join(", ");
    let code = format!(
        "#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)] pub enum Method {{ {variants} }}"
    );
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    fs::write(out.join(format!("{folder}.rs")), code)
}

/// The name of the public method, or of the method of tokio's traits, that begins in this line.
fn method(line: &str) -> Option<&str> {
    let starts = ["    pub async fn ", "    pub fn ", "    fn poll_"];
    let rest = starts.iter().find_map(|start| line.strip_prefix(start))?;
    rest.split(['(', '<']).next().filter(|name| *name != "step")
}

fn camel_case(name: &str) -> String {
    name.split('_').map(|word| word[..1].to_uppercase() + &word[1..]).collect()
}
