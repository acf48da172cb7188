//! Reads the flags and the tokens, and refuses those that do not fit together.

use super::Args;
use mooseng_admin::classes;
use mooseng_core::erasure::Layout;
use mooseng_core::labels;
use mooseng_core::pb::{Credential, Invitation, JoinToken, NodeRole};
use mooseng_core::trust::token::is_token;
use mooseng_process::config::address;
use mooseng_process::fail::Fail;
use std::io::Read;
use std::path::Path;

/// Most bytes that are read from a file with tokens.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// What the user wants this machine to be.
pub struct Wanted {
    pub args: Args,
    pub layout: Layout,
    pub labels: Vec<String>,
    /// The addresses of `--masters`, or else those in the tokens.
    pub masters: Vec<String>,
    /// At most one for each role, and all of one cluster.
    tokens: Vec<JoinToken>,
}

impl Wanted {
    pub fn read(args: Args, mut masters: Vec<String>) -> Result<Wanted, Fail> {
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
                "--label names the regions {one} and {other}: give one"
            )));
        }
        if let Some(typed) = &args.advertise
            && address::advertised(typed, 0)?.split(',').any(|it| address::port_of(it) != 0)
        {
            return Err(Fail::usage(format!("--advertise {typed}: leave out the port")));
        }
        let wanted = Wanted { args, layout, labels, masters, tokens };
        wanted.mismatch().map_or(Ok(wanted), |why| Err(Fail::usage(why)))
    }

    fn mismatch(&self) -> Option<&'static str> {
        let Wanted { args, tokens, .. } = self;
        let cluster = |token: &JoinToken| token.invitation.clone().unwrap_or_default().cluster;
        let is_server = self.has(NodeRole::Master) || self.has(NodeRole::Chunkserver);
        Some(if !args.new && tokens.is_empty() {
            "give --new to create a cluster, or --join TOKEN to join one"
        } else if tokens.iter().any(|it| cluster(it) != cluster(&tokens[0])) {
            "the tokens are of different clusters: get all from one cluster"
        } else if tokens.iter().any(|it| self.token(it.role()) != Some(it)) {
            "two tokens have the same role: give one token for each role"
        } else if !args.disk.is_empty() && !self.has(NodeRole::Chunkserver) {
            "--disk needs a chunkserver's token: add one from `mooseng invite chunkserver` with a further --join"
        } else if args.disk.is_empty() && self.has(NodeRole::Chunkserver) {
            "a chunkserver needs its disks: add --disk DIR for each mounted disk"
        } else if args.mount.is_some() && !self.has(NodeRole::Client) {
            "--mount needs a mount's token: add one from `mooseng invite mount` with a further --join"
        } else if args.mount.is_none() && self.has(NodeRole::Client) {
            "a mount needs its directory: add --mount DIR"
        } else if args.master_disk.is_some() && !self.has(NodeRole::Master) {
            "--master-disk needs a master's token: add one from `mooseng invite master` with a further --join"
        } else if !is_server && (!args.label.is_empty() || args.advertise.is_some()) {
            "--label and --advertise are for masters and chunkservers: leave them out for a mount"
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
        match role {
            _ if !self.args.new => self.token(role).is_some(),
            NodeRole::Chunkserver => !self.args.disk.is_empty(),
            NodeRole::Client => self.args.mount.is_some(),
            _ => true,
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

/// The file may also hold the whole command that `mooseng invite` prints.
fn tokens_in(file: &Path) -> Result<Vec<String>, Fail> {
    let wrong = |why: &dyn std::fmt::Display| {
        Fail::usage(format!(
            "--join-file {}: {why}; give it the output of `mooseng invite`",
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
    if tokens.is_empty() { Err(wrong(&"it holds no token")) } else { Ok(tokens) }
}

fn token(word: &str) -> Result<JoinToken, Fail> {
    // The export becomes the name of a file.
    let is_sound = |it: &JoinToken| it.invitation.iter().all(|it| !it.export.contains('/'));
    let token = JoinToken::from_word(word).filter(is_sound).ok_or_else(|| {
        Fail::usage(
            "the token has a wrong or missing letter: copy the whole word that begins with mng1_",
        )
    })?;
    if token.invitation.is_none() {
        let role = token.role().word();
        return Err(Fail::usage(format!(
            "this token is for a daemon that you start by hand: get one for setup with `mooseng invite {role}`"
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
            (vec![], disk(), "give --new"),
            (vec![master.clone()], disk(), "needs a chunkserver's token"),
            (vec![master.clone(), word(NodeRole::Chunkserver, "b")], disk(), "different clusters"),
            (vec![word(NodeRole::Client, "a")], Args::default(), "add --mount"),
            (vec![master[..master.len() - 1].to_owned()], Args::default(), "missing letter"),
            (vec![JoinToken::default().to_word()], Args::default(), "start by hand"),
        ] {
            let fail = Wanted::read(Args { join, ..args }, Vec::new()).err().unwrap();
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
