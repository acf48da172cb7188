//! Configuration: a flag wins over the environment, the environment over the file, the file over
//! the defaults.
//!
//! The file is TOML with the sections below. The environment variable `MOOSENG_SECTION__KEY` sets a
//! key; commas separate the items of a list. Variables without `__`, such as the simulator's
//! `MOOSENG_SEED`, are no configuration.
//!
//! The docstrings of the sections and their keys are also the text of
//! `docs/reference/configuration.md`.

pub mod address;
pub mod limits;
pub mod text;

use crate::fail::Fail;
use limits::LimitsConfig;
use serde::Deserialize;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The configuration file if none is named. It may be absent.
pub const DEFAULT_FILE: &str = "/etc/mooseng/mooseng.toml";
/// Where `mooseng` looks for a master if none is named.
pub const MASTER_LISTEN: &str = "127.0.0.1:9420";

/// The whole configuration.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// `[cluster]`
    pub cluster: Cluster,
    /// `[node]`
    pub node: Node,
    /// `[log]`
    pub log: Log,
    /// `[limits]`
    pub limits: LimitsConfig,
}

/// `[cluster]`: the cluster that the program belongs to.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// Cluster ID, as 32 hexadecimal digits. The program refuses to connect to any other cluster.
    pub id: Option<String>,
    /// Addresses of the masters, each as `HOST` or `HOST:PORT`.
    pub masters: Vec<String>,
    /// Join token for a new master or chunkserver. Unlike `--join`, this setting is not visible in
    /// the process list.
    pub token: Option<String>,
    /// Path of the credential file: a client, administrator or read-only credential.
    pub credential: Option<PathBuf>,
    /// Identity key of the master to follow after a forced quorum or a restore, as printed by
    /// `mooseng-master --alone` or `mooseng restore`.
    pub survivor: String,
    /// If `true`, accept credential files that other users can read, including those in data
    /// directories.
    pub readable_credentials: bool,
}

/// `[node]`: this master or chunkserver.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Node {
    /// Address to listen on. The default port is 9420 for a master and 9422 for a chunkserver. By
    /// default, the daemon listens on all addresses if the cluster rejects unauthenticated clients,
    /// and otherwise only on 127.0.0.1.
    pub listen: Option<String>,
    /// Comma-separated addresses that other machines use to reach this node. Defaults to the
    /// addresses that it listens on.
    pub advertise: Option<String>,
    /// Address of a master's gRPC service. Defaults to the `listen` port plus one.
    pub grpc: Option<String>,
    /// Address on which a master or chunkserver serves metrics. The default port is 9423. If this
    /// is not set, no metrics are served.
    pub metrics: Option<String>,
    /// Address on which a chunkserver serves metrics. It overrides `metrics`, so that a chunkserver
    /// can share this file with a master. The default port is 9424.
    pub chunkserver_metrics: Option<String>,
    /// A master's data directory.
    pub data_dir: Option<PathBuf>,
    /// A chunkserver's data directories, one per disk.
    pub data_dirs: Vec<PathBuf>,
    /// Device class of all the chunkserver's disks, such as `ssd`, or of one disk, as `DIR=KIND`.
    /// The default is `ssd` or `hdd`, as reported by Linux.
    pub disk_kinds: Vec<String>,
    /// Enables btrfs compression on the chunkserver's disks in or under these directories. `/`
    /// selects all disks.
    pub compressed_dirs: Vec<PathBuf>,
    /// Location labels of a master or chunkserver, such as `region=eu` and `rack=r1`. A master uses
    /// only the region.
    pub labels: Vec<String>,
}

/// `[log]`: the log level, format and destination.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Log {
    /// Log format: `text` (the default), or `json` for one JSON object per line.
    pub format: LogFormat,
    /// Log level, or a list of levels and targets such as `info,openraft=debug`. The default is
    /// `info`.
    pub level: Option<String>,
    /// Log file. By default, programs log to standard error, and a background mount logs to syslog
    /// or the journal.
    pub file: Option<PathBuf>,
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Text for people.
    #[default]
    Text,
    /// One JSON object for each line.
    Json,
}

impl Config {
    /// Reads the configuration file and the process's environment. Only the default file may be
    /// absent.
    pub fn load(file: Option<&Path>) -> Result<Config, Fail> {
        let vars = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.into_string().ok()?;
            Some((name, value.into_string()))
        });
        let config = match file {
            Some(path) => Config::read(Some((path, text::read(path)?)), vars),
            None => {
                let path = Path::new(DEFAULT_FILE);
                // A file that exists but cannot be read is an error.
                let absent = std::fs::metadata(path)
                    .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound);
                let text = if absent { None } else { Some(text::read(path)?) };
                Config::read(text.map(|text| (path, text)), vars)
            }
        }?;
        if config.cluster.readable_credentials {
            mooseng_core::trust::credential::allow_readable();
        }
        Ok(config)
    }

    /// The configuration in this text of a file, without the process's environment.
    pub fn of_text(path: &Path, text: String) -> Result<Config, Fail> {
        Config::read(Some((path, text)), std::iter::empty())
    }

    /// Merges the file and the variables. Each is also decoded alone, so that an error names the
    /// one with the mistake.
    fn read(
        file: Option<(&Path, String)>,
        vars: impl Iterator<Item = (String, Result<String, OsString>)>,
    ) -> Result<Config, Fail> {
        let mut merged = toml::Table::new();
        if let Some((path, text)) = file {
            let source = path.display().to_string();
            let table = text::parse(&source, &text)?;
            decode(&source, table.clone())?;
            merged = table;
        }
        for (name, value) in vars {
            let Some((section, key)) = split_variable(&name) else { continue };
            let source = format!("environment variable {name}");
            let value = value.map_err(|_| Fail::usage(format!("{source} is not UTF-8")))?;
            let keys = [(key, value.into())].into_iter().collect();
            let keys = text::normalize_section(&source, &section, keys)?;
            let alone = [(section.clone(), toml::Value::Table(keys.clone()))].into_iter().collect();
            decode(&source, alone)?;
            let slot = merged.entry(section).or_insert_with(|| toml::Table::new().into());
            if let Some(table) = slot.as_table_mut() {
                table.extend(keys);
            }
        }
        decode("configuration", merged)
    }

    /// The masters, each as `host:port`: those of the flag, or the configured ones if the flag
    /// names none.
    pub fn masters_or(&self, flag: &[String]) -> Result<Vec<String>, Fail> {
        if flag.is_empty() { Ok(self.cluster.masters.clone()) } else { address::masters(flag) }
    }

    /// The configured cluster id.
    pub fn cluster_id(&self) -> Result<Option<mooseng_core::ids::Uuid>, Fail> {
        let Some(text) = &self.cluster.id else { return Ok(None) };
        let bad = || Fail::usage(format!("[cluster] id: `{text}` is not 32 hexadecimal digits"));
        mooseng_core::ids::Uuid::parse(text).map(Some).ok_or_else(bad)
    }
}

fn decode(source: &str, table: toml::Table) -> Result<Config, Fail> {
    let mut config = Config::default();
    for (section, value) in table {
        match section.as_str() {
            "cluster" => {
                config.cluster = decode_section(source, &section, value)?;
                let masters = address::masters(&config.cluster.masters);
                let wrong = |fail| Fail::usage(format!("{source}: [cluster] masters: {fail}"));
                config.cluster.masters = masters.map_err(wrong)?;
            }
            "node" => config.node = decode_section(source, &section, value)?,
            "log" => config.log = decode_section(source, &section, value)?,
            "limits" => config.limits = decode_section(source, &section, value)?,
            other => {
                let known = "known sections: cluster, node, log, limits";
                return Err(Fail::usage(format!("{source}: unknown key `{other}` ({known})")));
            }
        }
    }
    Ok(config)
}

fn decode_section<'de, T: Deserialize<'de>>(
    source: &str,
    section: &str,
    value: toml::Value,
) -> Result<T, Fail> {
    value.try_into().map_err(|error: toml::de::Error| {
        let message = error.message().replacen("unknown field", "unknown key", 1);
        Fail::usage(format!("{source}: [{section}] {message}"))
    })
}

/// Section and key that an environment variable sets: `MOOSENG_NODE__DATA_DIR` stands for
/// `data_dir` in `[node]`.
fn split_variable(name: &str) -> Option<(String, String)> {
    let (section, key) = name.strip_prefix("MOOSENG_")?.split_once("__")?;
    Some((section.to_lowercase(), key.to_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(file: &str, vars: &[(&str, &str)]) -> Result<Config, Fail> {
        let vars = vars.iter().map(|(k, v)| (k.to_string(), Ok(v.to_string())));
        Config::read(Some((Path::new("/x/m.toml"), file.to_owned())), vars)
    }

    #[test]
    fn the_environment_wins_over_the_file() {
        let config = read(
            "[node]\nlisten = \"a:1\"\nadvertise = \"b:1\"\n[limits]\nserver_dead_ms = 5",
            &[
                ("MOOSENG_NODE__LISTEN", "c:2"),
                ("MOOSENG_CLUSTER__MASTERS", "x:1, y:2"),
                ("MOOSENG_LIMITS__SERVER_DEAD_MS", "7000"),
                ("MOOSENG_SEED", "5"),
                ("MOOSENG_SEEDS", "5"),
            ],
        )
        .unwrap();
        assert_eq!(config.node.listen.as_deref(), Some("c:2"));
        assert_eq!(config.node.advertise.as_deref(), Some("b:1"));
        assert_eq!(config.masters_or(&[]).unwrap(), ["x:1", "y:2"]);
        assert_eq!(config.masters_or(&["z:3,w:4".into()]).unwrap(), ["z:3", "w:4"]);
        let mut limits = mooseng_core::limits::Limits::production();
        config.limits.apply(&mut limits).unwrap();
        assert_eq!(limits.server_dead.as_millis(), 7000);
    }

    #[test]
    fn an_unknown_key_is_one_line_that_names_file_and_key() {
        for (text, key) in [
            ("[node]\nlisen = \"a:1\"", "lisen"),
            ("[nodes]\nlisten = \"a:1\"", "nodes"),
            ("[limits]\nheartbeat = 5", "heartbeat"),
        ] {
            let fail = read(text, &[]).unwrap_err();
            assert_eq!(fail.code(), 2);
            let line = fail.to_string();
            assert!(line.starts_with("/x/m.toml: "), "{line}");
            assert!(line.contains(&format!("unknown key `{key}`")), "{line}");
            assert!(!line.contains('\n'), "{line}");
        }
        let line = read("", &[("MOOSENG_NODE__LISEN", "x")]).unwrap_err().to_string();
        assert!(line.starts_with("environment variable MOOSENG_NODE__LISEN: "), "{line}");
    }

    #[test]
    fn settings_as_people_type_them() {
        let config = read(
            "[Cluster]\nMasters = \"10.0.0.1, 10.0.0.2:1\"\n[NODE]\ndata-dirs = \"/a\"\nlabels = \"rack=r1,room=2\"\n\
             [log]\nformat = \"JSON\"\n[Limits]\nServer_Dead_Ms = \"7000\"",
            &[("MOOSENG_NODE__LISTEN", "9420"), ("MOOSENG_LOG__FORMAT", "Json")],
        )
        .unwrap();
        assert_eq!(config.masters_or(&[]).unwrap(), ["10.0.0.1:9420", "10.0.0.2:1"]);
        assert_eq!(config.masters_or(&["::1 h".into()]).unwrap(), ["[::1]:9420", "h:9420"]);
        assert_eq!(config.node.data_dirs, [Path::new("/a")]);
        assert_eq!(config.node.labels, ["rack=r1", "room=2"]);
        assert_eq!(config.node.listen.as_deref(), Some("9420"));
        assert_eq!(config.log.format, LogFormat::Json);
        assert_eq!(config.limits.server_dead_ms, Some(7000));
        let line = read("[node]\nlisten = \"a\"\nListen = \"b\"", &[]).unwrap_err().to_string();
        assert!(line.contains("[node]: `listen` appears twice"), "{line}");
    }

    #[test]
    fn limits_take_units_and_switches_take_words() {
        let file =
            "[limits]\nserver_dead_ms = \"30s\"\ndirty_bytes_max = \"64M\"\ncompression = false";
        let limits = read(file, &[("MOOSENG_LIMITS__TRUST_LOCAL_USERS", "Yes")]).unwrap().limits;
        assert_eq!((limits.server_dead_ms, limits.dirty_bytes_max), (Some(30_000), Some(64 << 20)));
        assert_eq!((limits.compression, limits.trust_local_users), (Some(0), Some(1)));
        let line = read("[limits]\nchunk_bytes = \"30s\"", &[]).unwrap_err().to_string();
        assert!(line.contains("chunk_bytes: `30s` is not valid: specify bytes"), "{line}");
    }

    #[test]
    fn a_wrong_master_is_one_line_that_names_where_it_stands() {
        let line = read("[cluster]\nmasters = [\"h:99999\"]", &[]).unwrap_err().to_string();
        assert!(line.starts_with("/x/m.toml: [cluster] masters: `h:99999` is not"), "{line}");
        let line = read("", &[("MOOSENG_CLUSTER__MASTERS", "h/x")]).unwrap_err().to_string();
        assert!(line.starts_with("environment variable MOOSENG_CLUSTER__MASTERS: "), "{line}");
        let bad = [("MOOSENG_NODE__LISTEN".to_owned(), Err(OsString::new()))].into_iter();
        let line = Config::read(None, bad).unwrap_err().to_string();
        assert_eq!(line, "environment variable MOOSENG_NODE__LISTEN is not UTF-8");
    }

    #[test]
    fn bad_values_and_bad_syntax_are_one_line() {
        let line = read("[node]\nlisten = 5", &[]).unwrap_err().to_string();
        assert!(line.contains("[node]") && line.contains("integer"), "{line}");
        let line = read("[node\nlisten", &[]).unwrap_err().to_string();
        assert!(line.starts_with("/x/m.toml:1: "), "{line}");
        assert!(read("[cluster]\nid = \"zz\"", &[]).unwrap().cluster_id().is_err());
    }
}
