//! The handshake. The dialler sends its identity and the node that it expects. The listener answers
//! with its own identity or with a refusal. Either side sends the reason when it refuses, so that
//! both can log the same line.

use super::frame::{self, Decoder, Frame, FrameError, FrameLimits, Head, Kind};
use super::hook::{self, FrameInfo, Verdict};
use super::out::{OutFrame, OutQueue};
use super::{Identity, Link, Peer, Refusal, RefusalCode, Role, transport};
use mooseng_core::ids::Uuid;
use mooseng_core::pb;
use mooseng_core::trust::{Stage, Trust};
use prost::Message;
use std::future::poll_fn;
use std::io;
use tokio::io::AsyncReadExt;

/// The node that the dialler expects at an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expect {
    /// Its role; `None` accepts any.
    pub role: Option<Role>,
    /// Its number; 0 accepts any.
    pub node: u64,
}

impl Expect {
    fn check(&self, who: &Identity) -> Result<(), Refusal> {
        let role_fits = self.role.is_none_or(|role| role == who.role);
        if role_fits && (self.node == 0 || self.node == who.node) {
            return Ok(());
        }
        let role = self.role.unwrap_or(who.role);
        let message =
            format!("expected {role:?} {}, but reached {:?} {}", self.node, who.role, who.node);
        Err(Refusal::new(RefusalCode::WrongNode, message))
    }
}

/// Refuses a peer of another cluster. Both ends log the message, so it says "the caller" and "this
/// address" instead of "I" and "you".
fn same_cluster(caller: &Identity, called: &Identity) -> Result<(), Refusal> {
    match (caller.cluster, called.cluster) {
        (Some(mine), Some(theirs)) if mine != theirs => Err(Refusal::new(
            RefusalCode::WrongCluster,
            format!(
                "the caller belongs to cluster {mine}, but this address belongs to cluster \
                 {theirs}"
            ),
        )),
        _ => Ok(()),
    }
}

impl Role {
    /// The role as messages name it.
    pub fn to_pb(self) -> pb::NodeRole {
        match self {
            Role::Master => pb::NodeRole::Master,
            Role::Chunkserver => pb::NodeRole::Chunkserver,
            Role::Client => pb::NodeRole::Client,
            Role::Tool => pb::NodeRole::Tool,
        }
    }

    /// The role that a message names.
    pub fn from_pb(role: pb::NodeRole) -> Option<Role> {
        match role {
            pb::NodeRole::Unspecified => None,
            pb::NodeRole::Master => Some(Role::Master),
            pb::NodeRole::Chunkserver => Some(Role::Chunkserver),
            pb::NodeRole::Client => Some(Role::Client),
            pb::NodeRole::Tool => Some(Role::Tool),
        }
    }
}

/// What a peer says about itself in its hello.
struct Introduced {
    identity: Identity,
    hello: pb::Hello,
}

fn parse(body: &[u8]) -> Result<(Introduced, Expect), Refusal> {
    let bad = |what: &str| Refusal::new(RefusalCode::BadRequest, format!("hello: {what}"));
    let hello = pb::Hello::decode(body).map_err(|error| bad(&error.to_string()))?;
    let role = Role::from_pb(hello.role()).ok_or_else(|| bad("unknown role"))?;
    let cluster = if hello.cluster.is_empty() {
        None
    } else {
        Some(Uuid::from_bytes(&hello.cluster).ok_or_else(|| bad("bad cluster id"))?)
    };
    let identity = Identity { cluster, role, node: hello.node, incarnation: hello.incarnation };
    let expect = Expect { role: Role::from_pb(hello.expect_role()), node: hello.expect_node };
    Ok((Introduced { identity, hello }, expect))
}

/// How a handshake failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum HelloError {
    /// The connection broke.
    #[error("{0}")]
    Io(String),
    /// The peer refused this process.
    #[error("refused by the peer: {0}")]
    ByPeer(Refusal),
    /// This process refused the peer.
    #[error("refused: {0}")]
    ByUs(Refusal),
}

impl From<io::Error> for HelloError {
    fn from(error: io::Error) -> HelloError {
        HelloError::Io(error.to_string())
    }
}

/// What both sides need for a handshake.
pub struct Greeter<'a> {
    /// The connection.
    pub link: &'a mut Link,
    /// This process's credential.
    pub trust: &'a Trust,
    /// Decodes the hello, and keeps bytes that were read after it.
    pub decoder: &'a mut Decoder,
    /// This process's identity.
    pub me: Identity,
    /// The highest apply rules that this program knows. Only masters send them.
    pub rules: u32,
    /// This process's region, if it compresses payloads for other regions; otherwise empty.
    pub region: &'a str,
    /// The peer's address.
    pub remote: &'a str,
}

impl Greeter<'_> {
    /// The dialler's side. Returns what the peer says about itself.
    pub async fn dial(mut self, expect: Expect) -> Result<Peer, HelloError> {
        let own = self.own_hello(&expect);
        self.send(Kind::Hello, 0, &own.encode_to_vec(), None, true).await?;
        let (peer, _) = self.receive(false).await?;
        let peer = self.peer(&own, peer);
        let who = &peer.identity;
        let verdict = same_cluster(&self.me, who)
            .and_then(|()| expect.check(who))
            .and_then(|()| self.check_proof(&peer));
        if let Err(refusal) = verdict {
            return Err(self.refuse(refusal, Some(peer.identity), true).await);
        }
        Ok(peer)
    }

    /// The listener's side. Returns what the peer says about itself. `admit` may refuse the peer
    /// after all other checks.
    pub async fn accept(
        mut self,
        admit: impl Fn(&Identity) -> Result<(), Refusal>,
    ) -> Result<Peer, HelloError> {
        let (peer, expect) = self.receive(true).await?;
        let own = self.own_hello(&Expect::default());
        let peer = self.peer(&own, peer);
        let who = peer.identity;
        let verdict = same_cluster(&who, &self.me)
            .and_then(|()| expect.check(&self.me))
            .and_then(|()| self.check_proof(&peer))
            .and_then(|()| admit(&who));
        if let Err(refusal) = verdict {
            return Err(self.refuse(refusal, Some(who), false).await);
        }
        self.send(Kind::Hello, 0, &own.encode_to_vec(), Some(who), false).await?;
        Ok(peer)
    }

    fn own_hello(&self, expect: &Expect) -> pb::Hello {
        let me = &self.me;
        pb::Hello {
            cluster: me.cluster.map(|uuid| uuid.bytes()).unwrap_or_default(),
            role: me.role.to_pb() as i32,
            node: me.node,
            incarnation: me.incarnation,
            expect_role: expect.role.map_or(0, |role| role.to_pb() as i32),
            expect_node: expect.node,
            rules: if me.role == Role::Master { self.rules } else { 0 },
            export: self.trust.credential().export.clone(),
            chain: transport::chain(self.trust),
            region: self.region.to_owned(),
        }
    }

    fn peer(&self, own: &pb::Hello, Introduced { identity, hello }: Introduced) -> Peer {
        Peer {
            identity,
            rules: hello.rules,
            address: self.remote.to_owned(),
            proof: transport::proof(self.link, &own.chain, &hello.chain),
            is_own_user: self.link.is_own_user,
            packs: !own.region.is_empty() && !hello.region.is_empty() && own.region != hello.region,
            export: hello.export,
        }
    }

    /// Refuses a peer without a certificate if the cluster wants one, and a hello that contradicts
    /// the certificate. An administrator may mount.
    fn check_proof(&self, peer: &Peer) -> Result<(), Refusal> {
        let role = peer.identity.role.to_pb();
        let why = match &peer.proof {
            None if self.trust.stage() == Stage::Waiting => {
                return Err(Refusal::new(RefusalCode::Busy, "this process is not admitted yet"));
            }
            None if self.trust.is_enforced() => {
                "the cluster does not accept unencrypted requests: use version 0.2.0 or later with \
                 a credential"
            }
            None => return Ok(()),
            Some(proof) if proof.role == role => return Ok(()),
            // An administrator may mount, and a master has a mover.
            Some(proof)
                if role == pb::NodeRole::Client
                    && matches!(proof.role, pb::NodeRole::Tool | pb::NodeRole::Master) =>
            {
                return Ok(());
            }
            Some(_) => "the role in the handshake does not match the certificate",
        };
        Err(Refusal::new(RefusalCode::Unproven, why))
    }

    /// Sends the refusal to the peer, and returns it as an error.
    async fn refuse(&mut self, why: Refusal, peer: Option<Identity>, dialling: bool) -> HelloError {
        let message = why.message.as_bytes();
        // The connection ends in any case. If the refusal does not arrive, the peer only misses the
        // reason.
        let _ = self.send(Kind::Refusal, why.code as u16, message, peer, dialling).await;
        HelloError::ByUs(why)
    }

    async fn send(
        &mut self,
        kind: Kind,
        code: u16,
        body: &[u8],
        to: Option<Identity>,
        is_request: bool,
    ) -> Result<(), HelloError> {
        let head = Head { code, ..Head::bare(kind, 0) };
        let verdict = hook::on_send(&FrameInfo {
            kind,
            method: 0,
            is_request,
            request_id: 0,
            from: self.me,
            to,
            remote: self.remote,
            refusal: (kind == Kind::Refusal).then(|| RefusalCode::from_wire(code)),
            body,
            payload: &[],
        });
        apply(verdict).await?;
        if verdict == Verdict::Drop {
            return Ok(());
        }
        let mut out = OutQueue::default();
        out.push(OutFrame { id: 0, head: frame::encode(head, body), payload: Vec::new() });
        poll_fn(|cx| out.poll_write(&mut self.link.stream, cx, usize::MAX)).await?;
        Ok(())
    }

    async fn receive(&mut self, is_request: bool) -> Result<(Introduced, Expect), HelloError> {
        loop {
            let frame = self.read_frame(is_request).await?;
            if frame.kind == Kind::Refusal {
                let message = String::from_utf8_lossy(&frame.body).into_owned();
                let code = RefusalCode::from_wire(frame.code);
                return Err(HelloError::ByPeer(Refusal { code, message }));
            }
            if frame.kind != Kind::Hello {
                let refusal =
                    Refusal::new(RefusalCode::BadRequest, "the first frame must be a hello");
                return Err(self.refuse(refusal, None, !is_request).await);
            }
            let parsed = match parse(&frame.body) {
                Ok(parsed) => parsed,
                Err(refusal) => return Err(self.refuse(refusal, None, !is_request).await),
            };
            let verdict = hook::on_recv(&FrameInfo {
                kind: frame.kind,
                method: 0,
                is_request,
                request_id: 0,
                from: parsed.0.identity,
                to: Some(self.me),
                remote: self.remote,
                refusal: None,
                body: &frame.body,
                payload: &[],
            });
            apply(verdict).await?;
            if verdict != Verdict::Drop {
                return Ok(parsed);
            }
        }
    }

    async fn read_frame(&mut self, is_request: bool) -> Result<Frame, HelloError> {
        loop {
            match self.decoder.next_frame() {
                Ok(Some(frame)) => return Ok(frame),
                Ok(None) => {}
                Err(error) => {
                    let code = match error {
                        FrameError::Version(_) => RefusalCode::WrongVersion,
                        _ => RefusalCode::BadRequest,
                    };
                    let refusal = Refusal::new(code, error.to_string());
                    return Err(self.refuse(refusal, None, !is_request).await);
                }
            }
            if self.link.stream.read_buf(&mut self.decoder.target()).await? == 0 {
                return Err(HelloError::Io("closed during the handshake".into()));
            }
        }
    }
}

/// A decoder for a new connection.
pub fn decoder() -> Decoder {
    Decoder::new(FrameLimits::HELLO)
}

/// Carries out what the simulation decided about a frame of the handshake, except that the caller
/// drops frames.
async fn apply(verdict: Verdict) -> Result<(), HelloError> {
    match verdict {
        Verdict::Cut => Err(HelloError::Io("cut".into())),
        Verdict::Delay(time) => {
            tokio::time::sleep(time).await;
            Ok(())
        }
        Verdict::Deliver | Verdict::Drop | Verdict::Duplicate => Ok(()),
    }
}
