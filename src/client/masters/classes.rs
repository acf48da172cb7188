//! Storage classes: which layout the data of a class gets.

use super::query::Queries;
use crate::cause::Cause;
use mooseng_core::erasure::Layout;
use mooseng_core::errno::Errno;
use mooseng_core::pb;
use mooseng_core::pb::query::Query;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The classes of the cluster by number; 0 is the default.
#[derive(Debug, Default)]
pub struct Classes {
    /// Each with whether it says in which regions its bytes lie.
    layouts: Mutex<BTreeMap<u32, (Layout, bool)>>,
}

impl Classes {
    /// The layout of a class. If the client does not know the class yet, this is the layout of the
    /// default class.
    pub fn layout(&self, class: u32) -> Layout {
        let layouts = self.layouts.lock();
        let known = layouts.get(&class).or_else(|| layouts.get(&0)).map(|it| it.0);
        known.unwrap_or_else(|| Layout::copies(2).expect("two copies are a layout"))
    }

    /// Whether the bytes of the class may lie in any region.
    pub fn is_anywhere(&self, class: u32) -> bool {
        self.layouts.lock().get(&class).is_some_and(|(_, has_policy)| !has_policy)
    }

    pub fn knows(&self, class: u32) -> bool {
        self.layouts.lock().contains_key(&class)
    }

    /// Fetches all classes from the masters.
    pub async fn refresh(&self, queries: &Arc<Queries>) -> Result<(), Errno> {
        let answer = queries.ask(Query::Classes(pb::ClassesQuery {})).await?;
        let Some(Found::Classes(found)) = answer.result.result else {
            return Err(Cause::UnexpectedAnswer.into());
        };
        let known = found.classes.iter().filter_map(|class| {
            let layout = Layout::try_from(class.layout.as_ref()?).ok()?;
            let has_policy = class.policy.as_ref().is_some_and(|it| *it != pb::Policy::default());
            Some((class.id, (layout, has_policy)))
        });
        *self.layouts.lock() = known.collect();
        Ok(())
    }
}
