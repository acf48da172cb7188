//! The page of checks and metrics, from the lists in the code.

use super::Page;
use mooseng_admin::status::severity_name;
use mooseng_master::admin::CHECKS;
use mooseng_process::metrics::{Kind, Metric};

fn item<T>(metric: &Metric<T>) -> String {
    let labels = match metric.labels {
        [] => String::new(),
        labels => format!("{{{}}}", labels.join(",")),
    };
    let (suffix, kind) = match metric.kind {
        Kind::Gauge => ("", "gauge"),
        Kind::Counter => ("_total", "counter"),
        Kind::OldCounter => ("_total", "counter, also without `_total`"),
        Kind::Histogram => ("", "histogram"),
    };
    format!("`mooseng_{}{suffix}{labels}` ({kind}): {}", metric.name, metric.meaning)
}

#[test]
fn the_page_lists_the_checks_and_the_metrics_of_the_daemons() {
    let mut page = Page::new("Checks and metrics");
    page.heading(2, "Checks");
    page.paragraph(
        "`mooseng status`, `mooseng health`, events, the `mooseng_cluster_problems` metric, the \
         alerts and the dashboard (`mooseng ui`) all report the results of these checks.",
    );
    page.list(
        CHECKS
            .iter()
            .map(|it| format!("`{}` ({}): {}", it.name, severity_name(it.severity), it.meaning)),
    );
    page.heading(2, "Master");
    page.paragraph(
        "[Monitor](../guide/monitor.md#prometheus) explains how to enable metrics. Counters and \
         histograms reset to 0 when their daemon starts. Only the leader serves the \
         `mooseng_cluster_…` metrics. They reflect its latest health check, and unknown values \
         are omitted.",
    );
    page.list(crate::master::metrics::METRICS.iter().map(item));
    page.heading(2, "Chunkserver");
    page.list(crate::chunkserver::metrics::METRICS.iter().map(item));
    page.heading(2, "Mount");
    page.list(mooseng_mount::metrics::METRICS.iter().map(item));
    page.heading(2, "Kubernetes node");
    page.paragraph(
        "The CSI driver serves the metrics of each mount on its node, except the kernel request \
         metrics. All series have the `claim` and `export` labels.",
    );
    page.list(mooseng_csi::metrics::METRICS.iter().map(item));
    page.heading(2, "S3 gateway");
    page.list(mooseng_s3::metrics::METRICS.iter().map(item));
    page.compare("docs/reference/metrics.md");
}

/// The alerts that no check of the masters can raise.
const OTHER_ALERTS: &str = r#"      - alert: MooseNGDaemonDown
        expr: up{job=~"mooseng.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "Prometheus cannot scrape metrics from {{ $labels.instance }}." }
      - alert: MooseNGClaimSilent
        expr: mooseng_mount_answers == 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "The mount for claim {{ $labels.claim }} is not responding." }
      - alert: MooseNGNotWatched
        expr: absent(mooseng_cluster_problems)
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "No master is reporting the cluster's health to Prometheus." }
"#;

#[test]
fn each_check_that_finds_a_problem_has_an_alert() {
    let mut rules = format!(
        "# Generated from the code by: {}\ngroups:\n  - name: mooseng\n    rules:\n",
        super::REWRITE
    );
    for check in CHECKS.iter().filter(|check| check.severity > mooseng_core::pb::Severity::Note) {
        let words = check.name.split('_').map(|word| word[..1].to_uppercase() + &word[1..]);
        let name = words.collect::<String>();
        let severity = severity_name(check.severity);
        // Repair ends these problems by itself, and a new leader needs a while to count a large
        // cluster.
        let waits =
            ["chunks_under_replicated", "chunks_below_policy", "not_counted"].contains(&check.name);
        rules += &format!(
            "      - alert: MooseNG{name}\n        expr: max without (instance) (mooseng_cluster_problems{{check=\"{}\"}}) > 0\n        \
             for: {}\n        labels: {{ severity: {} }}\n        annotations: {{ summary: \"{} Run `mooseng health` for the remedy.\" }}\n",
            check.name,
            if waits { "15m" } else { "15s" },
            if severity == "critical" { severity } else { "warning" },
            check.meaning
        );
    }
    Page(rules + OTHER_ALERTS).compare("daemons/monitoring/alerts.yml");
}
