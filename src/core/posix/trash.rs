//! How mounts show the trash (invariant X7): `DIR/.snapshots/trash` has an [`Entry`] for each name
//! that was removed from `DIR`.

use time::{Date, Month, Time, UtcDateTime};

/// The name in `.snapshots`.
pub const NAME: &str = "trash";
/// Stands for the trash where a query or a clone names a snapshot.
pub const SNAPSHOT: u64 = (1 << 62) - 1;
/// `mooseng undo` goes back to the first pause of so many nanoseconds between removals, unless it
/// is given a time.
pub const MISTAKE_NS: u64 = 600_000_000_000;

/// With the time of a removal in nanoseconds since 1970: the extended attribute of a directory in the
/// trash that names the [`Remover`] of that entry.
pub const REMOVER: &str = "mooseng.remover.";
/// Follows the time in [`REMOVER`] to ask for the agent too, which version 0.5.0 would take for a
/// part of the host.
pub const WITH_AGENT: &str = ".agent";

/// Who has removed a name. Its text is `UID HOST`, with `?` for a user that is not known, and the
/// agent on a second line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remover {
    /// As the mount has stated it.
    pub user: Option<u32>,
    /// The machine of the mount or gateway.
    pub host: String,
    /// The access key or lifecycle rule for which a gateway has acted.
    pub agent: Option<String>,
}

impl Remover {
    /// The value of [`REMOVER`].
    pub fn text(&self) -> String {
        let user = self.user.map_or("?".to_owned(), |user| user.to_string());
        let agent = self.agent.as_ref().map(|agent| format!("\n{agent}")).unwrap_or_default();
        format!("{user} {}{agent}", self.host)
    }

    /// The remover with this text; `None` if there is none.
    pub fn parse(text: &[u8]) -> Option<Remover> {
        let (user, rest) = str::from_utf8(text).ok()?.split_once(' ')?;
        let mut lines = rest.splitn(2, '\n').map(str::to_owned);
        Some(Remover { user: user.parse().ok(), host: lines.next()?, agent: lines.next() })
    }
}

/// Length of `TIME-`.
const PREFIX: usize = 31;

/// A removed name. Its text is `TIME-NAME`, or `TIME~NAME` if it was fleeting, and may be longer
/// than other names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// Of the removal, nanoseconds since 1970.
    pub time_ns: u64,
    /// It was fleeting: one mount has made and removed it without a listing between, as programs do
    /// with journals and locks.
    pub is_routine: bool,
    /// The name that it had.
    pub name: &'a [u8],
}

impl Entry<'_> {
    /// Its name in the trash.
    pub fn text(&self) -> Vec<u8> {
        let at = UtcDateTime::from_unix_timestamp_nanos(self.time_ns.into())
            .unwrap_or(UtcDateTime::UNIX_EPOCH);
        let (hour, minute, second, ns) = at.as_hms_nano();
        let mark = if self.is_routine { '~' } else { '-' };
        [
            format!("{}T{hour:02}.{minute:02}.{second:02}.{ns:09}Z{mark}", at.date()).as_bytes(),
            self.name,
        ]
        .concat()
    }

    /// The entry with this text; `None` if there is none.
    pub fn parse(text: &[u8]) -> Option<Entry<'_>> {
        let (prefix, name) = text.split_at_checked(PREFIX)?;
        let mut numbers = str::from_utf8(prefix).ok()?.split(['-', 'T', '.', 'Z']);
        let year = numbers.next()?.parse().ok()?;
        let [month, day, hour, minute, second] =
            [(); 5].map(|()| numbers.next()?.parse::<u8>().ok());
        let date = Date::from_calendar_date(year, Month::try_from(month?).ok()?, day?).ok()?;
        let time =
            Time::from_hms_nano(hour?, minute?, second?, numbers.next()?.parse().ok()?).ok()?;
        let time_ns = UtcDateTime::new(date, time).unix_timestamp_nanos().try_into().ok()?;
        Some(Entry { time_ns, is_routine: prefix.ends_with(b"~"), name })
            .filter(|entry| entry.text() == text)
    }
}
