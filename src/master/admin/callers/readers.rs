//! The calls that a monitoring system and the machines of servers may make (invariant H1).

use mooseng_core::pb::change_disk_request::Change;
use mooseng_core::pb::{self, NodeRole, access_request::Kind, admin_call::Call, volume_request};

/// Whether the key may read the state of the cluster.
pub(super) fn may_read(party: &pb::PartyRow) -> bool {
    match party.role() {
        NodeRole::Tool => true,
        // A member has all tables on its own disk.
        NodeRole::Master => party.node > 0,
        NodeRole::Chunkserver => party.invited,
        NodeRole::Client | NodeRole::Unspecified => false,
    }
}

/// Whether the call changes nothing, and returns neither a secret nor the content of a file. Each
/// call that is not named here is refused.
pub(super) fn only_reads(call: &Call) -> bool {
    match call {
        Call::Status(_)
        | Call::Verdict(_)
        | Call::ListAtRisk(_)
        | Call::ListClasses(_)
        | Call::ListEvents(_)
        | Call::ListSamples(_)
        | Call::ListServerSamples(_)
        | Call::ListUnreadable(_) => true,
        Call::Feed(it) => it.kind.is_none(),
        Call::Masters(it) => it.order == i32::from(pb::MasterOrder::Report),
        Call::Quota(it) => !it.is_change(),
        Call::Snapshot(it) => it.command.is_none(),
        Call::Volume(it) => matches!(it.kind, None | Some(volume_request::Kind::List(_))),
        Call::Access(it) => matches!(it.kind, Some(Kind::List(_) | Kind::ListPage(_))),
        _ => false,
    }
}

/// Whether a chunkserver's host adds a disk to that server or retires it, as `mooseng setup` does. Neither
/// call can lose data.
pub(super) fn concerns_only_itself(party: &pb::PartyRow, call: &Call) -> bool {
    let server = match call {
        Call::DrainServer(it) if !it.force => it.server,
        Call::RemoveServer(it) => it.server,
        Call::ChangeDisk(it) if matches!(it.change, Some(Change::Add(_))) => it.server,
        _ => return false,
    };
    party.role() == NodeRole::Chunkserver && party.invited && party.node == server && server > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invited_chunkserver_may_retire_only_itself() {
        let role = NodeRole::Chunkserver.into();
        let party = pb::PartyRow { role, node: 3, invited: true, ..Default::default() };
        let drain = |server, force| {
            Call::DrainServer(pb::DrainServerRequest { server, force, cancel: false })
        };
        assert!(concerns_only_itself(&party, &drain(3, false)));
        assert!(!concerns_only_itself(&party, &drain(4, false)));
        assert!(!concerns_only_itself(&party, &drain(3, true)));
        assert!(!concerns_only_itself(
            &pb::PartyRow { invited: false, ..party.clone() },
            &drain(3, false)
        ));

        let master = pb::PartyRow { role: NodeRole::Master.into(), ..party };
        assert!(!concerns_only_itself(&master, &drain(3, false)));
    }
}
