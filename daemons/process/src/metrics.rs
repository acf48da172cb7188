//! Serves the metrics of a daemon as Prometheus text over HTTP. The answer is the same for every
//! path.

use crate::config::address;
use crate::fail::Fail;
use crate::http;
use axum::http::header::CONTENT_TYPE;
use mooseng_core::latency::{BOUNDS_US, Histogram};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::fmt;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

/// A family of series that a daemon serves. `T` is a sample of the daemon, taken once for each
/// request.
pub struct Metric<T> {
    /// Its name without the prefix `mooseng_`, and without the `_total` of a counter.
    pub name: &'static str,
    pub kind: Kind,
    pub labels: &'static [&'static str],
    pub meaning: &'static str,
    /// Extracts the series from a sample.
    pub series: fn(&T) -> Vec<Series>,
}

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Gauge,
    Counter,
    /// A counter that is also served without `_total` and without a type, as version 0.2.0 did.
    OldCounter,
    /// Of seconds.
    Histogram,
}

/// The values of the labels, and the value of the series.
pub type Series = (Vec<String>, Value);

/// The value of one series.
#[derive(Debug)]
pub enum Value {
    Number(u64),
    /// A gauge of a time, which Prometheus wants in seconds.
    Duration(std::time::Duration),
    Times(Histogram),
}

/// The only series of a metric without labels.
pub fn one(number: u64) -> Vec<Series> {
    vec![(Vec::new(), Value::Number(number))]
}

/// The only series of a gauge of a time.
pub fn seconds(time: std::time::Duration) -> Vec<Series> {
    vec![(Vec::new(), Value::Duration(time))]
}

/// A series with one label.
pub fn by(label: impl ToString, number: u64) -> Series {
    (vec![label.to_string()], Value::Number(number))
}

/// A list of metrics. Each line has the kind, the name, the labels, the meaning, and a function
/// from the sample to the series.
#[macro_export]
macro_rules! metric_list {
    ($($kind:ident $name:ident [$($label:ident),*] $meaning:literal $series:expr;)*) => {
        &[$($crate::metrics::Metric {
            name: stringify!($name),
            kind: $crate::metrics::Kind::$kind,
            labels: &[$(stringify!($label)),*],
            meaning: $meaning,
            series: $series,
        }),*]
    };
}

/// The series of one metric at one moment.
#[derive(Debug)]
struct Family {
    name: String,
    kind: MetricType,
    labels: Vec<&'static str>,
    meaning: &'static str,
    series: Vec<Series>,
}

impl Collector for Family {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut family = encoder.encode_descriptor(&self.name, self.meaning, None, self.kind)?;
        for (values, value) in &self.series {
            let labels: Vec<_> =
                self.labels.iter().copied().zip(values.iter().map(String::as_str)).collect();
            if labels.is_empty() {
                value.encode(&mut family, self.kind)?;
            } else {
                value.encode(&mut family.encode_family(&labels)?, self.kind)?;
            }
        }
        Ok(())
    }
}

impl Value {
    fn encode(
        &self,
        series: &mut prometheus_client::encoding::MetricEncoder<'_>,
        kind: MetricType,
    ) -> fmt::Result {
        match (self, kind) {
            (Value::Number(number), MetricType::Counter) => {
                series.encode_counter::<NoLabelSet, _, u64>(number, None)
            }
            (Value::Number(number), _) => {
                series.encode_gauge(&i64::try_from(*number).unwrap_or(i64::MAX))
            }
            (Value::Duration(time), _) => series.encode_gauge(&time.as_secs_f64()),
            (Value::Times(times), _) => {
                let bounds = BOUNDS_US.iter().map(|us| *us as f64 / 1e6).chain([f64::INFINITY]);
                let buckets: Vec<_> = bounds.zip(times.buckets).collect();
                let sum = times.sum_us as f64 / 1e6;
                let count = times.buckets.iter().sum();
                series.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
            }
        }
    }
}

/// The metrics of this sample in Prometheus' text format 0.0.4.
fn render<T>(metrics: &[Metric<T>], now: &T) -> String {
    render_each(metrics, &[], &[(Vec::new(), now)])
}

/// The same for several samples, which the values of `further` labels tell apart.
pub fn render_each<T>(
    metrics: &[Metric<T>],
    further: &[&'static str],
    samples: &[(Vec<String>, &T)],
) -> String {
    let mut out = String::new();
    for metric in metrics {
        let kinds: &[MetricType] = match metric.kind {
            Kind::Gauge => &[MetricType::Gauge],
            Kind::Counter => &[MetricType::Counter],
            Kind::OldCounter => &[MetricType::Unknown, MetricType::Counter],
            Kind::Histogram => &[MetricType::Histogram],
        };
        for kind in kinds.iter().copied() {
            let name = format!("mooseng_{}", metric.name);
            let mut series = Vec::new();
            for (own, now) in samples {
                let labelled = |(values, value): Series| ([&own[..], &values].concat(), value);
                series.extend((metric.series)(now).into_iter().map(labelled));
            }
            if series.is_empty() {
                continue;
            }
            let mut registry = Registry::default();
            let mut lines = String::new();
            let Metric { labels, meaning, .. } = *metric;
            registry.register_collector(Box::new(Family {
                name: name.clone(),
                kind,
                labels: [further, labels].concat(),
                meaning,
                series,
            }));
            text::encode_registry(&mut lines, &registry).expect("a string takes every line");
            // The library writes OpenMetrics, in which a counter and its old twin would be one
            // family.
            out += &match kind {
                MetricType::Counter => {
                    lines.replacen(&format!(" {name} "), &format!(" {name}_total "), 2)
                }
                MetricType::Unknown => {
                    lines.replacen(&format!("{name} unknown"), &format!("{name} untyped"), 1)
                }
                _ => lines,
            };
        }
    }
    out
}

/// Where a daemon serves its metrics, at `port` unless the setting names another; `None` if it does
/// not serve them.
pub fn address(typed: Option<&str>, port: u16) -> Result<Option<String>, Fail> {
    typed.map(|typed| address::parse(typed, port)).transpose()
}

/// Opens the port for metrics, if there is an address. `setting` says where the user can name
/// another.
pub async fn listen(address: Option<&str>, setting: &str) -> Result<Option<TcpListener>, Fail> {
    let Some(address) = address else { return Ok(None) };
    let failed =
        |e| Fail::new(format!("cannot listen on {address} for metrics: {e}; change {setting}"));
    TcpListener::bind(address).await.map(Some).map_err(failed)
}

/// Serves metrics until the future is dropped. Without a listener the future does nothing.
pub async fn serve<T>(
    listener: Option<TcpListener>,
    metrics: &[Metric<T>],
    sample: impl Fn() -> T,
) -> ! {
    serve_text(listener, || std::future::ready(render(metrics, &sample()))).await
}

/// The same for a process that renders its metrics itself.
pub async fn serve_text<F: Future<Output = String>>(
    listener: Option<TcpListener>,
    text: impl Fn() -> F,
) -> ! {
    let Some(listener) = listener else { std::future::pending().await };
    // The handler cannot borrow the daemon, so it asks this future for the text.
    let (ask, mut asked) = mpsc::channel::<oneshot::Sender<String>>(1);
    let answering = async {
        while let Some(reply) = asked.recv().await {
            let _ = reply.send(text().await);
        }
        std::future::pending().await
    };
    tokio::select! {
        never = http::serve(listener, None, router(ask)) => never,
        never = answering => never,
    }
}

/// Answers each request with the text that it gets through `ask`.
fn router(ask: mpsc::Sender<oneshot::Sender<String>>) -> axum::Router {
    let handler = async move || {
        let (reply, text) = oneshot::channel();
        let _ = ask.send(reply).await;
        (
            [(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")],
            text.await.unwrap_or_default(),
        )
    };
    axum::Router::new().fallback(handler)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_stay_text_and_an_old_counter_has_a_twin() {
        const SOME: &[Metric<()>] = metric_list! {
            OldCounter reads [] "Reads." |()| one(7);
            Gauge free_bytes [disk] "Space." |()| vec![by("a\"}\\\nb", 3)];
        };
        let lines = [
            "# HELP mooseng_reads Reads.",
            "# TYPE mooseng_reads untyped",
            "mooseng_reads 7",
            "# HELP mooseng_reads_total Reads.",
            "# TYPE mooseng_reads_total counter",
            "mooseng_reads_total 7",
            "# HELP mooseng_free_bytes Space.",
            "# TYPE mooseng_free_bytes gauge",
            r#"mooseng_free_bytes{disk="a\"}\\\nb"} 3"#,
        ];
        assert_eq!(render(SOME, &()).lines().collect::<Vec<_>>(), lines);
    }

    /// Prometheus computes no quantiles without that bucket.
    #[test]
    fn the_last_bucket_of_a_histogram_has_no_bound() {
        const SOME: &[Metric<Histogram>] = metric_list! {
            Histogram wait_seconds [] "Waits." |times| vec![(Vec::new(), Value::Times(*times))];
        };
        let text = render(SOME, &Histogram { buckets: [1; _], sum_us: 0 });

        let all = BOUNDS_US.len() + 1;
        let last = format!(r#"mooseng_wait_seconds_bucket{{le="+Inf"}} {all}"#);
        assert_eq!(text.lines().last(), Some(&last[..]), "{text}");
    }
}
