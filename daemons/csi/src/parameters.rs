//! The parameters of a StorageClass.

use super::Result;
use mooseng_core::pb::{History, NewVolume, RatesChange};
use mooseng_process::units;
use mooseng_staging::digest;
use std::collections::BTreeMap;
use tonic::Status;

/// Kubernetes itself adds the parameters that begin like this.
const OF_KUBERNETES: &str = "csi.storage.k8s.io/";
/// A claim gets an inode for so many of its bytes, which is the most that a symbolic link holds.
const BYTES_PER_INODE: u64 = 4096;
/// The smallest claim has so many inodes.
const INODES_MIN: u64 = 16;

/// What a class asks for its claims.
pub struct Parameters {
    pub volume: NewVolume,
    pub rates: RatesChange,
    /// 0 for no limit.
    bytes_per_inode: u64,
}

impl Parameters {
    /// INVALID_ARGUMENT for a name or value that is unknown.
    pub fn parse<'a>(
        all: impl IntoIterator<Item = (&'a String, &'a String)>,
    ) -> Result<Parameters> {
        let mut all = BTreeMap::from_iter(all.into_iter().map(|(name, it)| (&name[..], it.trim())));
        let of_claim = |name| all.get(&format!("{OF_KUBERNETES}pvc/{name}")[..]);
        let claim = of_claim("namespace").zip(of_claim("name"));
        let claim =
            claim.map(|(namespace, name)| format!("{namespace}/{name}")).unwrap_or_default();
        all.retain(|name, _| !name.starts_with(OF_KUBERNETES));
        let recipe =
            digest(&String::from_iter(all.iter().map(|(name, it)| format!("{name}={it}\n"))), 16);
        let mut parsed = Parameters {
            volume: NewVolume { mode: Some(0o777), claim, recipe, ..Default::default() },
            rates: RatesChange::default(),
            bytes_per_inode: BYTES_PER_INODE,
        };
        for (name, value) in all {
            parsed.take(name, value).map_err(|remedy| {
                Status::invalid_argument(format!(
                    "invalid StorageClass parameter {name}: {value:?}; {remedy}"
                ))
            })?;
        }
        Ok(parsed)
    }

    /// The error is the remedy.
    fn take(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        let Parameters { volume, rates, bytes_per_inode } = self;
        let word = value.to_ascii_lowercase();
        let limit = |read: fn(&str) -> Option<u64>, remedy| match &word[..] {
            "none" | "unlimited" => Ok(0),
            _ => read(value.trim_end_matches("/s")).filter(|it| *it < 1 << 63).ok_or(remedy),
        };
        let size = || limit(units::bytes, "specify a size such as \"16Ki\" or \"100Mi\", or none");
        match name {
            "class" => value.clone_into(&mut volume.class),
            "owner" => {
                volume.owner = Some(
                    units::owner(value).map_err(|_| "specify UID:GID, such as \"1000:1000\"")?,
                )
            }
            "mode" => {
                let mode = u32::from_str_radix(value.trim_start_matches("0o"), 8).ok();
                let mode = mode.filter(|it| *it <= 0o7777);
                volume.mode = Some(mode.ok_or("specify an octal mode such as \"0770\"")?);
            }
            "history" => volume.set_history(match &word[..] {
                // YAML reads a bare `off` as false.
                "off" | "false" => History::Off,
                "removals" => History::Removals,
                "all" => History::All,
                _ => return Err("specify off, removals or all"),
            }),
            "bytesPerInode" => *bytes_per_inode = size()?,
            "callsPerSecond" => {
                rates.calls = Some(limit(units::count, "specify a number such as \"5k\", or none")?)
            }
            "readPerSecond" => rates.read_bytes = Some(size()?),
            "writePerSecond" => rates.written_bytes = Some(size()?),
            _ => {
                return Err(
                    "the valid parameters are class, history, mode, owner, bytesPerInode, \
                     callsPerSecond, readPerSecond and writePerSecond",
                );
            }
        }
        Ok(())
    }

    /// The limit of inodes for a claim of this size; 0 for none.
    pub fn inodes(&self, bytes: u64) -> u64 {
        let inodes = bytes.checked_div(self.bytes_per_inode).filter(|_| bytes > 0);
        inodes.map_or(0, |it| it.max(INODES_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(all: &[(&str, &str)]) -> Result<Parameters> {
        let all = Vec::from_iter(all.iter().map(|(name, it)| (name.to_string(), it.to_string())));
        Parameters::parse(all.iter().map(|(name, value)| (name, value)))
    }

    #[test]
    fn sizes_are_read_as_kubernetes_writes_them() {
        let typed =
            [("bytesPerInode", "16Ki"), ("readPerSecond", " 100Mi/s"), ("callsPerSecond", "5k")];
        let parsed = parse(&typed).unwrap();
        assert_eq!([0, 1, 1 << 30].map(|bytes| parsed.inodes(bytes)), [0, INODES_MIN, 1 << 16]);
        assert_eq!((parsed.rates.read_bytes, parsed.rates.calls), (Some(100 << 20), Some(5000)));
        for none in ["None", "0"] {
            assert_eq!(parse(&[("bytesPerInode", none)]).unwrap().inodes(1 << 30), 0);
        }
        assert!(parse(&[("writePerSecond", "fast")]).is_err());
    }
}
