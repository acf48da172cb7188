//! Opens chunks as the leader does: chooses their servers, then proposes the command. Makes
//! commits.

use super::{Answer, Machine, Proposal, SERVERS};
use mooseng_core::errno::Errno;
use mooseng_core::pb;
use mooseng_core::posix::Feature;

impl Machine {
    /// The commit of one extent. If it lies at the end of the file, in half of the cases the
    /// masters must find its place.
    pub(super) fn commit_of(&self, inode: u64, mut extent: pb::Extent) -> pb::CommitOp {
        let append = Feature::Appends.is_in(self.rules)
            && extent.len.is_multiple_of(2)
            && self.getattr(inode).is_ok_and(|attr| attr.size == extent.file_off);
        if append {
            extent.file_off = 0;
        }
        pb::CommitOp { inode, extents: vec![extent], append, ..Default::default() }
    }

    /// Opens a chunk. The request is sent twice, as after a lost reply.
    pub(super) fn open_chunk(&mut self, client: usize) -> pb::Chunk {
        let state = &mut self.clients[client];
        state.requests += 1;
        let first = state.requests % SERVERS;
        let cmd = pb::OpenChunkCmd {
            session: state.session,
            request: state.requests,
            layout: Some(pb::Layout { data: 1, parity: 1 }),
            class: 0,
            servers: vec![first + 1, (first + 1) % SERVERS + 1],
            volume: 0,
        };
        if !cmd.request.is_multiple_of(2) {
            self.open_on_dead_server(&cmd);
        }
        let outcomes = self.apply(vec![Proposal::OpenChunk(cmd.clone()), Proposal::OpenChunk(cmd)]);
        assert_eq!(outcomes[0], outcomes[1], "the same request must open only one chunk");
        match &outcomes[0].kind {
            Some(Answer::Chunk(chunk)) => chunk.clone(),
            _ => panic!("{}", outcomes[0].errno),
        }
    }

    /// One of the servers dies after the leader has chosen it for a new chunk. The command must be
    /// refused.
    fn open_on_dead_server(&mut self, cmd: &pb::OpenChunkCmd) {
        let becomes = |state: pb::ServerState| {
            let server = cmd.servers[0];
            let state = state.into();
            Proposal::ServerState(pb::ServerStateCmd { server, state })
        };
        self.propose(becomes(pb::ServerState::Dead));
        let refused = self.propose(Proposal::OpenChunk(cmd.clone()));
        assert_eq!(refused.errno, Errno::EAGAIN.get(), "a chunk was opened on a dead server");
        self.propose(becomes(pb::ServerState::Active));
    }
}
