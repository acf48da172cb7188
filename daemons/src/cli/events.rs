//! `mooseng events`.

use super::Common;
use mooseng_process::fail::Fail;
use mooseng_process::out;
use time::UtcDateTime;

pub(super) async fn run(common: &Common, last: Option<usize>) -> Result<(), Fail> {
    let masters = common.connect()?;
    let mut events = masters.list_events().await?;
    events.drain(..events.len().saturating_sub(last.unwrap_or(usize::MAX)));
    if masters.status().await?.leader == 0 {
        eprintln!(
            "note: there is no leader, so no events are being recorded: see `mooseng health`"
        );
    }
    if common.json {
        out::json(&events);
        return Ok(());
    }
    let rows = events.into_iter().map(|event| {
        let at = UtcDateTime::from_unix_timestamp(event.time.cast_signed())
            .unwrap_or(UtcDateTime::UNIX_EPOCH);
        let time = format!("{} {:02}:{:02}:{:02}", at.date(), at.hour(), at.minute(), at.second());
        vec![
            time,
            if event.kind == "ended" { "resolved" } else { event.severity }.to_owned(),
            event.text,
        ]
    });
    out::table(&["TIME (UTC)", "STATE", "EVENT"], rows);
    Ok(())
}
