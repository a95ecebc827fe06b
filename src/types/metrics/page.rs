//! Writes the Prometheus text format, version 0.0.4.

use core::fmt::{self, Display, Write as _};

/// The type of a [`Metric`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum MetricKind {
    /// A value that only rises. By convention its name ends in `_total`.
    Counter,
    /// A value that rises and falls.
    Gauge,
    /// Counts by upper bound, written with [`Metric::histogram`].
    Histogram,
    /// Quantiles, written as samples with the label `quantile`, and then [`Metric::totals`].
    Summary,
}

/// A page of metrics. [`Display`] gives its Prometheus text, to be served as
/// [`CONTENT_TYPE`](super::CONTENT_TYPE).
///
/// Help texts and label values are escaped. Names are written as given.
///
/// ```
/// let mut page = paxos::types::metrics::Page::with_prefix("shop_");
/// page.counter("orders_total", "Orders taken.", 3);
/// assert!(page.to_string().ends_with("\nshop_orders_total 3\n"));
/// ```
#[derive(Clone, Debug, Default)]
pub struct Page {
    prefix: String,
    labels: String,
    metrics: Vec<Metric>,
}

impl Page {
    /// Returns an empty page that puts `prefix` before each name.
    pub fn with_prefix(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), ..Self::default() }
    }

    /// Gives a label to all metrics that are added from now on.
    #[must_use]
    pub fn with_label(mut self, name: &str, value: &str) -> Self {
        push_label(&mut self.labels, name, value);
        self
    }

    /// Adds a metric without samples, and returns it. Add each name only once.
    pub fn metric(&mut self, name: &str, kind: MetricKind, help: &str) -> &mut Metric {
        let name = format!("{}{name}", self.prefix);
        let kind = match kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
            MetricKind::Summary => "summary",
        };
        let text = format!("# HELP {name} {}\n# TYPE {name} {kind}\n", escape(help));

        self.metrics.push(Metric { name, labels: self.labels.clone(), text });
        self.metrics.last_mut().expect("a metric was just added")
    }

    /// Adds a gauge with one sample.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.metric(name, MetricKind::Gauge, help).sample(&[], value);
    }

    /// Adds a counter with one sample. It appends no suffix to the name.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.metric(name, MetricKind::Counter, help).sample(&[], value);
    }

    /// Appends the metrics of `other` whose names this page lacks. They keep their own prefix and
    /// labels.
    pub fn merge(&mut self, other: Self) {
        for metric in other.metrics {
            if self.metrics.iter().all(|own| own.name != metric.name) {
                self.metrics.push(metric);
            }
        }
    }
}

impl Display for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.metrics.iter().try_for_each(|metric| f.write_str(&metric.text))
    }
}

/// One metric of a [`Page`]. Labels are pairs of a name and a value.
#[derive(Clone, Debug)]
pub struct Metric {
    name: String,
    /// The page's labels, which precede a sample's own.
    labels: String,
    text: String,
}

impl Metric {
    /// Adds a sample.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.line("", labels, &value);
    }

    /// Adds a histogram's samples. Each bucket is an upper bound and the number of all values up to
    /// it. The bounds must rise, and the last must be `None`, for infinity.
    pub fn histogram(
        &mut self,
        labels: &[(&str, &str)],
        buckets: impl IntoIterator<Item = (Option<impl Display>, u64)>,
        sum: impl Display,
    ) {
        let mut total = 0;
        for (bound, count) in buckets {
            let bound = bound.map_or_else(|| "+Inf".to_owned(), |bound| bound.to_string());
            let mut labels = labels.to_vec();
            labels.push(("le", bound.as_str()));
            self.line("_bucket", &labels, &count);
            total = count;
        }

        self.totals(labels, sum, total);
    }

    /// Adds the sum and the number of a summary's values.
    pub fn totals(&mut self, labels: &[(&str, &str)], sum: impl Display, count: u64) {
        self.line("_sum", labels, &sum);
        self.line("_count", labels, &count);
    }

    fn line(&mut self, suffix: &str, own_labels: &[(&str, &str)], value: &dyn Display) {
        let mut labels = self.labels.clone();
        for (name, value) in own_labels {
            push_label(&mut labels, name, value);
        }
        if !labels.is_empty() {
            labels = format!("{{{labels}}}");
        }

        writeln!(self.text, "{}{suffix}{labels} {value}", self.name)
            .expect("writing to a string does not fail");
    }
}

fn push_label(labels: &mut String, name: &str, value: &str) {
    let comma = if labels.is_empty() { "" } else { "," };
    let value = escape(value).replace('"', "\\\"");
    write!(labels, "{comma}{name}=\"{value}\"").expect("writing to a string does not fail");
}

fn escape(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(page: &Page) -> Vec<String> {
        page.to_string().lines().map(str::to_owned).collect()
    }

    #[test]
    fn histogram_has_the_prefix_and_the_labels_of_its_page() {
        let mut page = Page::with_prefix("a_").with_label("host", "1");
        let metric = page.metric("size", MetricKind::Histogram, "Sizes.");
        metric.histogram(&[("op", "put")], [(Some(8), 2), (None, 3)], 20);

        let expected = [
            "# HELP a_size Sizes.",
            "# TYPE a_size histogram",
            r#"a_size_bucket{host="1",op="put",le="8"} 2"#,
            r#"a_size_bucket{host="1",op="put",le="+Inf"} 3"#,
            r#"a_size_sum{host="1",op="put"} 20"#,
            r#"a_size_count{host="1",op="put"} 3"#,
        ];
        assert_eq!(lines(&page), expected);
    }

    #[test]
    fn help_and_label_values_are_escaped() {
        let text = "\\ \" \n";
        let mut page = Page::default();
        page.metric("a", MetricKind::Gauge, text).sample(&[("b", text)], 1);

        let expected = [r#"# HELP a \\ " \n"#, "# TYPE a gauge", r#"a{b="\\ \" \n"} 1"#];
        assert_eq!(lines(&page), expected);
    }

    #[test]
    fn merge_adds_only_missing_metrics() {
        let mut page = Page::with_prefix("a_");
        page.gauge("b", "First.", 1);
        let mut other = Page::default();
        other.gauge("a_b", "Second.", 2);
        other.counter("a", "Third.", 3);

        page.merge(other);
        assert_eq!(lines(&page)[2..], ["a_b 1", "# HELP a Third.", "# TYPE a counter", "a 3"]);
    }
}
