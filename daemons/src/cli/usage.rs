//! `mooseng quota` and `du`.

use super::Common;
use super::out;
use crate::api::usage::{self, Quota};
use crate::fail::Fail;
use crate::units;
use std::path::PathBuf;

#[derive(clap::Args)]
pub(super) struct QuotaArgs {
    /// Any path in the volume [default: list all quotas]
    dir: Option<PathBuf>,
    /// Most bytes that its files may hold, such as 500G or 1.5T; `none` takes the limit away
    #[arg(long, value_name = "SIZE", requires = "dir", allow_hyphen_values = true)]
    bytes: Option<String>,
    /// Most files, directories and other inodes, such as 5M; `none` takes the limit away
    #[arg(long, value_name = "COUNT", requires = "dir", allow_hyphen_values = true)]
    inodes: Option<String>,
}

/// The limit that a flag gives; 0 stands for none.
fn limit(
    flag: &str,
    word: Option<&str>,
    read: fn(&str) -> Option<u64>,
    example: &str,
) -> Result<Option<u64>, Fail> {
    let limit = |word: &str| match word.to_lowercase().as_str() {
        "none" | "off" | "unlimited" => Ok(0),
        _ => read(word).filter(|most| (1..1 << 63).contains(most)).ok_or_else(|| {
            Fail::usage(format!(
                "--{flag} {} is no limit: give one above 0, such as {example}, or `none`",
                out::plain(word)
            ))
        }),
    };
    word.map(limit).transpose()
}

pub(super) async fn quota(common: &Common, args: QuotaArgs) -> Result<(), Fail> {
    let bytes = limit("bytes", args.bytes.as_deref(), units::bytes, "500G")?;
    let inodes = limit("inodes", args.inodes.as_deref(), units::count, "5M")?;
    let all = match &args.dir {
        Some(dir) => vec![common.locator().resolve_volume(dir)?.quota(bytes, inodes).await?],
        None => {
            let quotas = common.connect()?.status().await?.quotas;
            quotas.ok_or_else(|| {
                Fail::new("no leader of this version answers: see `mooseng status`")
            })?
        }
    };
    let row = |it: &Quota| {
        let none = || "none".to_owned();
        let (bytes_max, inodes_max) = (
            it.bytes_max.map_or_else(none, out::size),
            it.inodes_max.map_or_else(none, |most| most.to_string()),
        );
        vec![it.volume.clone(), out::size(it.bytes), bytes_max, it.inodes.to_string(), inodes_max]
    };
    match &all[..] {
        [one] if common.json && args.dir.is_some() => out::json(one),
        _ if common.json => out::json(&all),
        _ => out::table(&["VOLUME", "USED", "QUOTA", "INODES", "QUOTA"], all.iter().map(row)),
    }
    Ok(())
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
