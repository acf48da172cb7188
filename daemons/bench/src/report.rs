//! The report of a benchmark: medians, spreads and ratios.

use super::{Metric, Place, Sizes, caches};
use mooseng_process::{out, say};
use serde_json::{Value, json};

struct Line {
    metric: Metric,
    /// For each directory the values of all rounds.
    values: Vec<Vec<f64>>,
    /// If the values count errors: for each directory the attempts of all rounds. Otherwise empty.
    attempts: Vec<usize>,
}

/// A metric or a workload that could not be measured in a directory.
struct LeftOut {
    name: String,
    /// Number of the directory.
    place: usize,
    reason: String,
}

pub(super) struct Report {
    places: Vec<String>,
    has_second: bool,
    sizes: Sizes,
    lines: Vec<Line>,
    left_out: Vec<LeftOut>,
}

/// Puts what is measured in one directory into the report.
pub(super) struct Results<'a> {
    pub(super) report: &'a mut Report,
    /// Number of the directory.
    pub(super) place: usize,
}

impl Results<'_> {
    pub(super) fn add(&mut self, metric: Metric, value: f64) {
        self.report.add(self.place, metric, value);
    }

    /// Adds a count of errors. The report shows the sum of all rounds, because a median would hide
    /// rare errors.
    pub(super) fn count(&mut self, metric: Metric, errors: usize, attempts: usize) {
        let line = self.report.add(self.place, metric, errors as f64);
        line.attempts.resize(line.values.len(), 0);
        line.attempts[self.place] += attempts;
    }

    /// The metric or workload cannot be measured in this directory. Of several reasons only the
    /// first is reported.
    pub(super) fn leave_out(&mut self, name: &str, reason: String) {
        let place = self.place;
        let left_out = &mut self.report.left_out;
        if !left_out.iter().any(|known| known.name == name && known.place == place) {
            left_out.push(LeftOut { name: name.to_owned(), place, reason });
        }
    }
}

impl Report {
    pub(super) fn new(places: &[Place], sizes: Sizes) -> Report {
        let has_second = places.iter().any(|place| place.second.is_some());
        let places = places.iter().map(|place| place.name.clone()).collect();
        Report { places, has_second, sizes, lines: Vec::new(), left_out: Vec::new() }
    }

    fn add(&mut self, place: usize, metric: Metric, value: f64) -> &mut Line {
        let found = self.lines.iter().position(|line| line.metric == metric);
        let index = found.unwrap_or_else(|| {
            let values = vec![Vec::new(); self.places.len()];
            self.lines.push(Line { metric, values, attempts: Vec::new() });
            self.lines.len() - 1
        });
        self.lines[index].values[place].push(value);
        &mut self.lines[index]
    }

    pub(super) fn as_json(&self) -> Value {
        let place = |line: &Line, place: usize| {
            let values = &line.values[place];
            let errors = line.errors(place);
            let spread = Spread::of(values);
            let mut value = json!({
                "dir": self.places[place],
                "median": spread.map(|spread| spread.median),
                "min": spread.map(|spread| spread.min),
                "max": spread.map(|spread| spread.max),
                "values": values,
            });
            if let Some((errors, attempts)) = errors {
                value["count"] = errors.into();
                value["of"] = attempts.into();
            }
            value
        };
        let line = |line: &Line| {
            let places: Value = (0..self.places.len()).map(|number| place(line, number)).collect();
            json!({
                "name": line.metric.name,
                "unit": line.metric.unit,
                "places": places,
                "ratio": line.ratios().first().copied().flatten(),
                "ratios": line.ratios(),
            })
        };
        let left_out = |one: &LeftOut| {
            json!({
                "name": one.name,
                "dir": self.places[one.place],
                "reason": one.reason,
            })
        };
        json!({
            "conditions": self.conditions(),
            "results": self.lines.iter().map(line).collect::<Value>(),
            "left_out": self.left_out.iter().map(left_out).collect::<Value>(),
        })
    }

    fn conditions(&self) -> Value {
        let kernel = rustix::system::uname().release().to_string_lossy().into_owned();
        json!({
            "rounds": self.sizes.rounds,
            "file_bytes": self.sizes.file_bytes,
            "small_files": self.sizes.files,
            "accesses": self.sizes.accesses,
            "tree_files": self.sizes.tree_files,
            "exchanges": self.sizes.exchanges,
            "seconds": self.sizes.row_time_max.as_secs(),
            "second": self.has_second,
            "caches": caches::describe(),
            "processors": std::thread::available_parallelism().map_or(1, usize::from),
            "kernel": kernel,
            "version": env!("CARGO_PKG_VERSION"),
        })
    }

    pub(super) fn print(&self, as_json: bool) {
        if as_json {
            return out::json(&self.as_json());
        }
        let Sizes { rounds, file_bytes, files, tree_files, row_time_max, .. } = self.sizes;
        let conditions = if self.has_second {
            let seconds = row_time_max.as_secs();
            format!(
                "two mounts, at most {seconds} s per measurement; stale and lost are totals over \
                 all rounds"
            )
        } else {
            caches::describe().to_owned()
        };
        say!(
            "medians of {rounds} interleaved rounds (smallest to largest value); file of {} MiB, {files} small files, \
             source tree of {tree_files} files in every second round; {conditions}\n",
            file_bytes >> 20
        );
        let mut header = vec!["WORKLOAD", "UNIT"];
        header.extend(self.places.iter().map(String::as_str));
        header.extend(self.places.iter().skip(1).map(|_| "RATIO"));
        out::table(&header, self.lines.iter().map(Line::row));
        for LeftOut { name, place, reason } in &self.left_out {
            say!("not measured in {}: {name}: {reason}", self.places[*place]);
        }
    }
}

impl Line {
    /// For each directory after the first one: the median of the first one divided by this one's.
    /// `None` if one of them was not measured, and for counts of errors.
    fn ratios(&self) -> Vec<Option<f64>> {
        let median = |values: &Vec<f64>| Spread::of(values).map(|spread| spread.median);
        let first = self.values.first().filter(|_| self.attempts.is_empty()).and_then(median);
        self.values.iter().skip(1).map(|other| Some(first? / median(other)?)).collect()
    }

    /// If the line counts errors: those of all rounds in a directory, and the attempts.
    fn errors(&self, place: usize) -> Option<(usize, usize)> {
        Some((self.values[place].iter().sum::<f64>() as usize, *self.attempts.get(place)?))
    }

    fn row(&self) -> Vec<String> {
        let mut row = vec![self.metric.name.to_owned(), self.metric.unit.to_owned()];
        let cell =
            |(place, values): (usize, &Vec<f64>)| match (Spread::of(values), self.errors(place)) {
                (None, _) => "-".to_owned(),
                (Some(_), Some((errors, attempts))) => format!("{errors} of {attempts}"),
                (Some(Spread { min, median, max }), None) => {
                    let digits = usize::from(median < 10.0 && median.fract() != 0.0);
                    format!("{median:.digits$} ({min:.digits$} to {max:.digits$})")
                }
            };
        row.extend(self.values.iter().enumerate().map(cell));
        row.extend(self.ratios().into_iter().map(|ratio| match ratio {
            Some(ratio) => format!("{ratio:.2}"),
            None => "-".to_owned(),
        }));
        row
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Spread {
    min: f64,
    median: f64,
    max: f64,
}

impl Spread {
    /// `None` if there are no values.
    fn of(values: &[f64]) -> Option<Spread> {
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let min = *sorted.first()?;
        let max = *sorted.last()?;
        let middle = sorted.len() / 2;
        let median = match sorted.len() % 2 {
            1 => sorted[middle],
            _ => (sorted[middle - 1] + sorted[middle]) / 2.0,
        };
        Some(Spread { min, median, max })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metric;

    #[test]
    fn medians_of_odd_and_even_lists() {
        let spread = |min, median, max| Some(Spread { min, median, max });
        assert_eq!(Spread::of(&[3.0, 1.0, 2.0]), spread(1.0, 2.0, 3.0));
        assert_eq!(Spread::of(&[4.0, 1.0]), spread(1.0, 2.5, 4.0));
        assert_eq!(Spread::of(&[]), None);
    }

    #[test]
    fn a_row_may_lack_a_directory() {
        let values = vec![vec![6.0], vec![], vec![3.0]];
        let line = Line { metric: metric("grep", "files/s"), values, attempts: Vec::new() };
        assert_eq!(line.ratios(), [None, Some(2.0)]);
        assert_eq!(line.row(), ["grep", "files/s", "6 (6 to 6)", "-", "3 (3 to 3)", "-", "2.00"]);
    }

    #[test]
    fn errors_of_a_single_round_show() {
        let values = vec![vec![0.0, 2.0, 0.0], vec![0.0]];
        let attempts = vec![300, 100];
        let line = Line { metric: metric("stat", "stale"), values, attempts };
        assert_eq!(line.row(), ["stat", "stale", "2 of 300", "0 of 100", "-"]);
    }
}
