//! Which requests of the kernel wait for the volume's limit of calls (invariant Q7).

use super::{Call, Frontend, Kind};
use crate::Attempt;
use crate::masters::throttle::{Turn, Use};

impl Frontend {
    /// The wait that must come before the work for this request; `None` if there is none.
    pub fn turn(&self, call: Call) -> Option<impl Future<Output = Turn> + Send + use<>> {
        // Reads and writes wait by themselves. Other mounts wait for closes and unlocks. The mount
        // knows a second attempt only if it comes soon.
        let is_spared = call.attempt == Attempt::Second
            || matches!(call.kind, Kind::Read | Kind::Write)
            || matches!(call.kind, Kind::Flush | Kind::Release | Kind::Releasedir | Kind::Lock);
        if is_spared || self.client.masters.throttle.affords(Use::Calls, 0) {
            return None;
        }
        let client = self.client.clone();
        Some(async move { client.turn().await })
    }
}
