//! Which requests of the kernel wait for the volume's limit of calls (invariant Q7).

use super::{Call, Frontend, Kind};
use crate::Attempt;
use crate::masters::throttle::Use;

impl Frontend {
    /// The wait that must come before the work for this request; `None` if there is none.
    pub fn turn(&self, call: Call) -> Option<impl Future<Output = ()> + Send + use<>> {
        // Reads and writes wait for their bytes. Other mounts wait for closes and unlocks. The mount
        // knows a second attempt only if it comes soon.
        let is_spared = call.attempt == Attempt::Second
            || matches!(call.kind, Kind::Read | Kind::Write)
            || matches!(call.kind, Kind::Flush | Kind::Release | Kind::Releasedir | Kind::Lock);
        if is_spared || self.client.masters.throttle.is_open(Use::Calls) {
            return None;
        }
        let client = self.client.clone();
        Some(async move { client.turn(Use::Calls).await })
    }
}
