//! The page of metrics, from the lists that the daemons serve.

use super::Page;
use crate::config::address::METRICS_PORT;
use crate::metrics::{CHUNKSERVER, MASTER, Metric};

fn item<T>(metric: &Metric<T>) -> String {
    format!("`mooseng_{}`: {}", metric.name, metric.meaning)
}

#[test]
fn the_page_lists_the_metrics_of_the_daemons() {
    let mut page = Page::new("Metrics");
    page.paragraph(&format!(
        "A master or chunkserver serves its metrics as Prometheus text over HTTP if `metrics` in \
         [`[node]`](configuration.md#node) names an address. The default port is {METRICS_PORT}, and \
         every path gives the same answer. The metrics have no labels and the type `untyped`. Those \
         that count since the start begin at 0 when the daemon restarts. Mounts serve no metrics."
    ));
    page.heading(2, "Master");
    page.list(MASTER.iter().map(item));
    page.heading(2, "Chunkserver");
    page.list(CHUNKSERVER.iter().map(item));
    page.compare("docs/reference/metrics.md");
}
