//! Reads the flags and the tokens, and refuses those that do not fit together.

use super::choices::ALL_ADDRESSES;
use super::plan::dirs_of;
use super::{Args, dirs, fstab, preflight, systemd};
use mooseng_admin::classes;
use mooseng_core::erasure::Layout;
use mooseng_core::labels;
use mooseng_core::pb::{Credential, Invitation, JoinToken, NodeRole};
use mooseng_core::trust::token::is_token;
use mooseng_process::config::{Config, address};
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use std::io::Read;
use std::path::Path;

/// Most bytes that are read from a file with tokens.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// A role as the user names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Role {
    Master,
    Chunkserver,
    Mount,
}

/// The roles that this machine has already.
#[derive(Clone, Copy, Default)]
pub struct Present {
    master: bool,
    chunkserver: bool,
    mount: bool,
    /// The master has a credential, so root can invite this machine's other roles.
    can_invite: bool,
}

impl Present {
    pub fn find(config: &Config) -> Result<Present, Fail> {
        let has = |role| dirs::any_in_use(dirs_of(role, config));
        Ok(Present {
            master: has(NodeRole::Master),
            chunkserver: has(NodeRole::Chunkserver),
            mount: !fstab::own_lines(&fstab::read()?).is_empty(),
            can_invite: credentials::of_daemon(dirs_of(NodeRole::Master, config)).is_some(),
        })
    }

    fn has(self, role: NodeRole) -> bool {
        match role {
            NodeRole::Master => self.master,
            NodeRole::Chunkserver => self.chunkserver,
            _ => self.mount,
        }
    }
}

/// What the user wants this machine to be.
pub struct Wanted {
    pub args: Args,
    pub layout: Layout,
    pub labels: Vec<String>,
    /// The addresses of `--masters`, or else those in the tokens.
    pub masters: Vec<String>,
    /// The key of a master that was restored or has gone on alone.
    pub survivor: Option<String>,
    present: Present,
    has_typed_masters: bool,
    /// At most one for each role, and all of one cluster.
    tokens: Vec<JoinToken>,
}

impl Wanted {
    pub fn read(args: Args, mut masters: Vec<String>, present: Present) -> Result<Wanted, Fail> {
        let has_typed_masters = !masters.is_empty();
        let mut words = args.join.clone();
        for file in &args.join_file {
            words.extend(tokens_in(file)?);
        }
        let tokens: Vec<_> = words.iter().map(|word| token(word)).collect::<Result<_, _>>()?;
        if masters.is_empty() {
            let newest = tokens.iter().max_by_key(|token| token.version);
            masters.extend(newest.into_iter().flat_map(|token| token.masters.clone()));
        }
        let layout = classes::parse_layout(args.layout.as_deref().unwrap_or("1+1"))?;
        let layout = Layout::new(layout.data, layout.parity).map_err(Fail::usage)?;
        let labels = labels::settle(&args.label, &[], &[]);
        if let Some([one, other]) = labels::two_regions(&labels) {
            return Err(Fail::usage(format!(
                "--label specifies two regions, {one} and {other}: specify only one"
            )));
        }
        if let Some(typed) = args.advertise.as_ref().filter(|it| *it != ALL_ADDRESSES)
            && address::advertised(typed, 0)?.split(',').any(|it| address::port_of(it) != 0)
        {
            return Err(Fail::usage(format!("--advertise {typed}: omit the port")));
        }
        // The names go into a file of variables.
        let is_odd = |c: char| c.is_whitespace() || "\"'\\$".contains(c);
        if args.alone.iter().any(|name| name.is_empty() || name.contains(is_odd)) {
            return Err(Fail::usage(
                "--alone: specify the lost regions or masters, such as eu or m1,m2",
            ));
        }

        let survivor = args.survivor.as_deref().map(survivor_key).transpose()?;
        let wanted =
            Wanted { args, layout, labels, masters, survivor, present, has_typed_masters, tokens };
        if wanted.args.leave.is_some() {
            return Ok(wanted);
        }
        wanted.mismatch().map_or(Ok(wanted), |why| Err(Fail::usage(why)))
    }

    fn mismatch(&self) -> Option<&'static str> {
        let Wanted { args, tokens, .. } = self;
        let cluster = |token: &JoinToken| token.invitation.clone().unwrap_or_default().cluster;
        let is_server = self.has(NodeRole::Master) || self.has(NodeRole::Chunkserver);
        let is_member = is_server || self.present.mount;
        Some(if tokens.is_empty() && !is_member {
            "specify --new to create a cluster, or --join TOKEN to join one"
        } else if tokens.iter().any(|it| cluster(it) != cluster(&tokens[0])) {
            "the join tokens are from different clusters: get them all from the same cluster"
        } else if tokens.iter().any(|it| self.token(it.role()) != Some(it)) {
            "two join tokens are for the same role: pass one token per role"
        } else if !args.disk.is_empty() && !self.has(NodeRole::Chunkserver) {
            "--disk requires a chunkserver join token: get one with `mooseng invite chunkserver` \
             and pass it with another --join"
        } else if args.disk.is_empty()
            && self.has(NodeRole::Chunkserver)
            && !self.present.chunkserver
        {
            "a chunkserver requires disks: add --disk DIR for each mounted disk"
        } else if args.mount.is_some() && !self.has(NodeRole::Client) {
            "--mount requires a mount join token: get one with `mooseng invite mount` and pass it \
             with another --join"
        } else if args.mount.is_none() && self.token(NodeRole::Client).is_some() {
            "a mount requires a mount point: add --mount DIR"
        } else if args.master_disk.is_some() && !self.has(NodeRole::Master) {
            "--master-disk requires a master join token: get one with `mooseng invite master` and \
             pass it with another --join"
        } else if args.observer && self.token(NodeRole::Master).is_none() {
            "--observer requires a master join token: get one with `mooseng invite master` and \
             pass it with --join"
        } else if !is_server && (!args.label.is_empty() || args.advertise.is_some()) {
            "--label and --advertise apply only to masters and chunkservers: omit them for a mount"
        } else {
            return None;
        })
    }

    /// Adds the masters that a daemon of this machine knows. The first tokens name only the first
    /// master, which may be down.
    pub fn learn_masters(&mut self, own: &Credential) {
        let roster = own.roster();
        if self.tokens.iter().flat_map(|it| &it.invitation).any(|it| it.cluster == roster.cluster) {
            self.masters = roster.addresses_after(std::mem::take(&mut self.masters));
        }
    }

    /// Whether the machine is to have this role.
    pub fn has(&self, role: NodeRole) -> bool {
        let is_asked_for = match role {
            NodeRole::Chunkserver => !self.args.disk.is_empty(),
            NodeRole::Client => self.args.mount.is_some(),
            _ => self.args.new,
        };
        self.token(role).is_some()
            || self.is_restoring(role)
            || (is_asked_for && self.can_join(role))
            || (self.is_about_all_roles() && self.present.has(role))
    }

    /// Without a token and without `--new`, the command is about all that the machine has.
    pub fn is_about_all_roles(&self) -> bool {
        self.tokens.is_empty() && !self.args.new
    }

    /// Whether the role has a token, or this machine's master can make one.
    pub fn can_join(&self, role: NodeRole) -> bool {
        let invites = self.args.new || (self.is_about_all_roles() && self.present.can_invite);
        self.token(role).is_some() || (invites && (self.args.new || role != NodeRole::Master))
    }

    pub fn is_restoring(&self, role: NodeRole) -> bool {
        role == NodeRole::Master && self.args.restore.is_some()
    }

    /// Whether `--masters` names new addresses of this machine's cluster.
    pub fn moves_masters(&self) -> bool {
        self.has_typed_masters && self.is_about_all_roles()
    }

    /// Acts as if `--masters` had named this address.
    pub fn move_masters_to(&mut self, address: String) {
        (self.masters, self.has_typed_masters) = (vec![address], true);
    }

    /// A master's first address may be in a network that this machine lacks.
    pub async fn find_way_to_masters(&mut self) {
        let invitations = self.tokens.iter().flat_map(|token| &token.invitation);
        let others = Vec::from_iter(invitations.flat_map(|it| it.other_addresses.clone()));
        if self.has_typed_masters || others.is_empty() {
            return;
        }

        if preflight::reachable(&self.masters).await.is_empty() {
            let found = preflight::reachable(&others).await;
            self.masters = if found.is_empty() { std::mem::take(&mut self.masters) } else { found };
        }
    }

    /// Warns of daemons that start at boot, but have no data.
    pub fn warn_of_missing_data(&self, config: &Config) {
        for role in super::plan::DAEMONS.into_iter().filter(|role| !self.has(*role)) {
            let unit = systemd::unit_of(role);
            if self.is_about_all_roles() && systemd::is_enabled(&unit) {
                eprintln!(
                    "warning: {unit} has no data in {:?}: mount its disk, or join again with `mooseng invite {}`",
                    dirs_of(role, config),
                    role.word()
                );
            }
        }
    }

    /// `None` on the first machine, which invites itself.
    pub fn token(&self, role: NodeRole) -> Option<&JoinToken> {
        self.tokens.iter().find(|token| token.role() == role)
    }

    pub fn invitation(&self, role: NodeRole) -> Option<&Invitation> {
        self.token(role)?.invitation.as_ref()
    }
}

/// The key, which may be pasted with the name of its variable.
fn survivor_key(typed: &str) -> Result<String, Fail> {
    let key = typed.rsplit('=').next().unwrap_or(typed).trim().to_lowercase();
    if key.len() < 16 || !key.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(Fail::usage(
            "--survivor: copy the whole identity key printed by --restore or --alone",
        ));
    }
    Ok(key)
}

/// The file may also hold the whole command that `mooseng invite` prints.
fn tokens_in(file: &Path) -> Result<Vec<String>, Fail> {
    let wrong = |why: &dyn std::fmt::Display| {
        Fail::usage(format!(
            "--join-file {}: {why}; the file should contain the output of `mooseng invite`",
            file.display()
        ))
    };
    let source: Box<dyn Read> = match file.to_str() {
        Some("-") => Box::new(std::io::stdin()),
        _ => Box::new(std::fs::File::open(file).map_err(|error| wrong(&error))?),
    };
    let text =
        std::io::read_to_string(source.take(FILE_BYTES_MAX)).map_err(|error| wrong(&error))?;
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c));
    let tokens = Vec::from_iter(words.filter(|word| is_token(word)).map(str::to_owned));
    if tokens.is_empty() { Err(wrong(&"no join token found")) } else { Ok(tokens) }
}

fn token(word: &str) -> Result<JoinToken, Fail> {
    // The export becomes the name of a file.
    let is_sound = |it: &JoinToken| it.invitation.iter().all(|it| !it.export.contains('/'));
    let token = JoinToken::from_word(word).filter(is_sound).ok_or_else(|| {
        Fail::usage(
            "the join token is incomplete or mistyped: copy the whole token, starting with mng1_",
        )
    })?;
    if token.invitation.is_none() {
        let role = token.role().word();
        return Err(Fail::usage(format!(
            "this join token is for a manually started daemon: get one for setup with `mooseng \
             invite {role}`"
        )));
    }
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn word(role: NodeRole, cluster: &'static str) -> String {
        let invitation = Some(Invitation { cluster: cluster.into(), ..Default::default() });
        JoinToken { role: role.into(), invitation, ..Default::default() }.to_word()
    }

    #[test]
    fn tokens_and_flags_that_do_not_fit_are_refused() {
        let master = word(NodeRole::Master, "a");
        let disk = || Args { disk: vec!["/srv/a".into()], ..Args::default() };
        for (join, args, why) in [
            (vec![], disk(), "specify --new"),
            (vec![master.clone()], disk(), "requires a chunkserver join token"),
            (vec![master.clone(), word(NodeRole::Chunkserver, "b")], disk(), "different clusters"),
            (vec![word(NodeRole::Client, "a")], Args::default(), "add --mount"),
            (vec![master[..master.len() - 1].to_owned()], Args::default(), "mistyped"),
            (vec![JoinToken::default().to_word()], Args::default(), "manually started"),
        ] {
            let fail =
                Wanted::read(Args { join, ..args }, Vec::new(), Present::default()).err().unwrap();
            assert!(fail.code() == 2 && fail.to_string().contains(why), "{fail}");
        }
    }

    #[test]
    fn a_file_may_hold_more_than_the_token() {
        let token = word(NodeRole::Master, "a");
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in ["T", "\u{feff}T\r\n", "mooseng setup --join T --disk /srv/a\n", "\"T\""] {
            std::fs::write(&file, text.replace('T', &token)).unwrap();
            assert_eq!(tokens_in(file.path()).unwrap(), [&*token]);
        }
    }
}
