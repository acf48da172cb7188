//! `mooseng quota` and `du`.

use super::Common;
use super::traps::QuotaChange;
use mooseng_admin::machine::Sight;
use mooseng_admin::usage::{self, Quota, Use};
use mooseng_core::pb::RatesChange;
use mooseng_core::posix::owners::Who;
use mooseng_process::fail::Fail;
use mooseng_process::{out, say, units};
use std::path::PathBuf;

#[derive(clap::Args)]
pub(super) struct QuotaArgs {
    /// The volume, or any path in it [default: list all quotas]
    dir: Option<PathBuf>,
    /// Maximum amount of file data, such as 500G or 1.5T; `none` removes the limit
    #[arg(long, value_name = "SIZE", requires = "dir", allow_hyphen_values = true)]
    bytes: Option<String>,
    /// Maximum number of inodes (files, directories and so on), such as 5M; `none` removes the
    /// limit
    #[arg(long, value_name = "COUNT", requires = "dir", allow_hyphen_values = true)]
    inodes: Option<String>,
    /// Apply the quota to this user's files in the volume; a limit of `default` reverts to the
    /// --each-user limit
    #[arg(long, value_name = "NAME|UID", requires = "dir", group = "who")]
    user: Option<String>,
    /// Apply the quota to this group's files in the volume
    #[arg(long, value_name = "NAME|GID", requires = "dir", group = "who")]
    group: Option<String>,
    /// Apply the quota to each user who has no individual quota, except root
    #[arg(long, requires = "dir", group = "who")]
    each_user: bool,
    /// Maximum metadata operations per second, such as 5k, shared by all clients and S3 gateways
    /// whose export is in the volume; `none` removes the limit
    #[arg(long, value_name = "COUNT", requires = "dir", conflicts_with = "who")]
    #[arg(allow_hyphen_values = true)]
    calls: Option<String>,
    /// Maximum bytes read per second, such as 100M, shared by all clients and S3 gateways whose
    /// export is in the volume; `none` removes the limit
    #[arg(long, value_name = "SIZE", requires = "dir", conflicts_with = "who")]
    #[arg(allow_hyphen_values = true)]
    read: Option<String>,
    /// Maximum bytes written per second, such as 100M, shared by all clients and S3 gateways whose
    /// export is in the volume; `none` removes the limit
    #[arg(long, value_name = "SIZE", requires = "dir", conflicts_with = "who")]
    #[arg(allow_hyphen_values = true)]
    write: Option<String>,
}

/// The limit that a flag gives. 0 stands for none, but for a user for the default.
fn limit(
    (flag, is_user): (&str, bool),
    word: Option<&str>,
    read: fn(&str) -> Option<u64>,
    example: &str,
) -> Result<Option<u64>, Fail> {
    let limit = |word: &str| match word.to_lowercase().as_str() {
        "none" | "off" | "unlimited" => Ok(if is_user { u64::MAX } else { 0 }),
        "default" if is_user => Ok(0),
        "default" => Err(Fail::usage(format!(
            "--{flag}: `default` works only with --user, for --bytes and --inodes: specify a limit \
             or `none`"
        ))),
        _ => read(word).filter(|most| (1..1 << 63).contains(most)).ok_or_else(|| {
            Fail::usage(format!(
                "--{flag} {} is not a valid limit: use a value above 0, such as {example}, or \
                 `none`",
                out::plain(word)
            ))
        }),
    };
    word.map(limit).transpose()
}

impl QuotaArgs {
    /// The flags that change a limit, with their values.
    fn changes(&self) -> Vec<(&'static str, &str)> {
        let all = [
            ("bytes", &self.bytes),
            ("inodes", &self.inodes),
            ("calls", &self.calls),
            ("read", &self.read),
            ("write", &self.write),
        ];
        all.into_iter().filter_map(|(flag, value)| Some((flag, value.as_deref()?))).collect()
    }

    /// The limits of load that the flags change, if any.
    fn rates(&self) -> Result<Option<RatesChange>, Fail> {
        let calls = |word: &str| units::count(word.trim().trim_end_matches("/s"));
        let change = RatesChange {
            calls: limit(("calls", false), self.calls.as_deref(), calls, "5k")?,
            read_bytes: limit(("read", false), self.read.as_deref(), units::bytes, "100M")?,
            written_bytes: limit(("write", false), self.write.as_deref(), units::bytes, "100M")?,
        };
        Ok(Some(change).filter(|it| *it != RatesChange::default()))
    }
}

pub(super) async fn quota(common: &Common, args: QuotaArgs) -> Result<(), Fail> {
    let bytes = limit(("bytes", args.user.is_some()), args.bytes.as_deref(), units::bytes, "500G")?;
    let inodes =
        limit(("inodes", args.user.is_some()), args.inodes.as_deref(), units::count, "5M")?;
    let rates = args.rates()?;
    let who = match (&args.user, &args.group) {
        (Some(name), _) => Some(Who::user(units::user(name)?.0)),
        (_, Some(name)) => Some(Who::group(units::group(name)?)),
        _ => args.each_user.then_some(Who::ANY_USER),
    };
    let all = match &args.dir {
        Some(dir) => {
            let volume = common.locator().resolve_volume(dir)?;
            let change = QuotaChange { dir, who, flags: args.changes() };
            let before = match change.flags.is_empty() {
                true => None,
                false => Some(volume.current_quota(who).await?),
            };

            let quota = match who {
                Some(Who(who)) => {
                    volume.owner_quota(mooseng_core::pb::OwnerLimit { who, bytes, inodes }).await?
                }
                None => volume.quota(bytes, inodes, rates).await?,
            };
            if let Some(before) = before.filter(|before| before.is_inside) {
                change.warn_of_enclosing_volume(common, &before);
            }
            vec![quota]
        }
        None => {
            let quotas = match common.locator().look(&common.connect()?).await? {
                Sight::Cluster(status) => status.quotas,
                Sight::Mounts(seen) => seen.mounts.into_iter().map(|mount| mount.quota).collect(),
            };
            quotas.ok_or_else(|| {
                Fail::new(
                    "the leader is unreachable or too old to report quotas: see `mooseng status`",
                )
            })?
        }
    };
    match &all[..] {
        [one] if common.json && args.dir.is_some() => out::json(one),
        _ if common.json => out::json(&all),
        _ => out::table(&["VOLUME", "USED", "QUOTA", "INODES", "QUOTA"], all.iter().flat_map(rows)),
    }
    if !common.json && all.iter().any(|it| it.per_second.is_some()) {
        say!("");
        let header = ["VOLUME", "MAX OPS/S", "MAX READ/S", "MAX WRITE/S", "LIMITED CLIENTS"];
        out::table(&header, all.iter().filter_map(rates_row));
    }
    Ok(())
}

fn rates_row(quota: &Quota) -> Option<Vec<String>> {
    let rates = quota.per_second.as_ref()?;
    let calls = rates.calls_max.map(|most| most.to_string());
    let [calls, read, written] =
        [calls, rates.read_bytes_max.map(out::size), rates.written_bytes_max.map(out::size)]
            .map(|it| it.unwrap_or("none".to_owned()));
    Some(vec![quota.volume.clone(), calls, read, written, rates.mounts.to_string()])
}

/// The lines of a volume and of its users and groups.
pub(super) fn rows(quota: &Quota) -> Vec<Vec<String>> {
    let row = |name: String, it: &Use, used: &dyn Fn(String) -> String| {
        let [bytes_max, inodes_max] =
            [it.bytes_max.map(out::size), it.inodes_max.map(|most| most.to_string())]
                .map(|it| it.unwrap_or("none".to_owned()));
        vec![name, used(out::size(it.bytes)), bytes_max, used(it.inodes.to_string()), inodes_max]
    };
    let mut all = vec![row(quota.volume.clone(), &quota.all, &|it| it)];
    if let Some(owners) = &quota.owners {
        let usual = Use {
            bytes: 0,
            inodes: 0,
            bytes_max: owners.user_bytes_max,
            inodes_max: owners.user_inodes_max,
        };
        all.push(row("  each user".to_owned(), &usual, &|_| "-".to_owned()));
        let used = |it| if owners.counting { format!("{it} so far") } else { it };
        all.extend(
            owners.all.iter().map(|it| row(format!("  {} {}", it.kind, it.id), &it.own, &used)),
        );
    }
    all
}

pub(super) fn du(common: &Common, paths: &[PathBuf]) -> Result<(), Fail> {
    let all = paths.iter().map(|path| usage::sum(path)).collect::<Result<Vec<_>, _>>()?;
    if common.json {
        out::json(&all);
        return Ok(());
    }
    let row = |it: usage::Sum| {
        vec![out::size(it.size), out::size(it.bytes), it.inodes.to_string(), it.path]
    };
    out::table(&["SIZE", "STORED", "INODES", "PATH"], all.into_iter().map(row));
    Ok(())
}
