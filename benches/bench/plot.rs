//! Renders line charts as SVG.

use std::error::Error;
use std::ops::Range;

use plotters::coord::ranged1d::{DefaultFormatting, KeyPointHint, Ranged};
use plotters::prelude::{
    ChartBuilder, Circle, Color, IntoDrawingArea, IntoFont, LineSeries, PathElement, RGBColor,
    SVGBackend, SeriesLabelPosition, ShapeStyle, WHITE,
};

/// A colour-blind-safe palette.
const COLOURS: [RGBColor; 6] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
];
const INK: RGBColor = RGBColor(68, 68, 68);
const GRID: RGBColor = RGBColor(228, 228, 228);
const SIZE: (u32, u32) = (620, 340);
/// The font size.
const TEXT: u32 = 15;

/// The mapping from values to positions on an axis.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Scale {
    /// Linear, starting at zero.
    Linear,
    Logarithmic,
    /// Quantiles, with equal space for each nine (90 %, 99 %, 99.9 %).
    Nines,
}

impl Scale {
    fn place(self, value: f64) -> f64 {
        match self {
            Self::Linear => value,
            Self::Logarithmic => value.max(1e-9).log10(),
            Self::Nines => -(1.0 - value).max(1e-9).log10(),
        }
    }

    /// Returns an axis that covers all `places`.
    fn axis(self, places: impl Iterator<Item = f64>) -> Axis {
        let (low, high) = places
            .fold((f64::MAX, f64::MIN), |(low, high), place| (low.min(place), high.max(place)));
        let (low, high) = if low > high { (0.0, 1.0) } else { (low, high) };
        match self {
            Self::Linear => {
                let high = if high > 0.0 { high } else { 1.0 };
                let step = round_step(high / 5.0);
                let high = 1.05 * high;
                let steps = (high / step).floor();
                let labels = (0..=steps as u32).map(|at| f64::from(at) * step).collect();
                Axis { ends: 0.0..high, labels }
            }
            Self::Nines => {
                let (low, high) = (low.floor(), high.ceil().max(low.floor() + 1.0));
                Axis { ends: low..high, labels: whole(low, high) }
            }
            Self::Logarithmic => {
                let (low, high) = (low - 0.15, high + 0.15);
                let mut labels = whole(low, high);
                if high - low < 3.0 {
                    let between = |place: f64| [place + 2_f64.log10(), place + 5_f64.log10()];
                    labels.extend(whole(low.floor(), high).into_iter().flat_map(between));
                    labels.retain(|place| (low..=high).contains(place));
                }
                Axis { ends: low..high, labels }
            }
        }
    }

    fn label(self, place: f64) -> String {
        match self {
            Self::Linear => short(place),
            Self::Logarithmic => short(10_f64.powf(place)),
            Self::Nines => {
                let percent = 100.0 * (1.0 - 10_f64.powf(-place));
                let text = format!("{percent:.3}");
                format!("{} %", text.trim_end_matches('0').trim_end_matches('.'))
            }
        }
    }
}

/// An axis range and the positions of its labels.
struct Axis {
    ends: Range<f64>,
    labels: Vec<f64>,
}

impl Ranged for Axis {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    fn map(&self, place: &f64, (from, to): (i32, i32)) -> i32 {
        let share = (place - self.ends.start) / (self.ends.end - self.ends.start);
        from + (share * f64::from(to - from)).round() as i32
    }

    /// Draws grid lines only at the labels.
    fn key_points<Hint: KeyPointHint>(&self, hint: Hint) -> Vec<f64> {
        if hint.weight().allow_light_points() { Vec::new() } else { self.labels.clone() }
    }

    fn range(&self) -> Range<f64> {
        self.ends.clone()
    }
}

fn whole(low: f64, high: f64) -> Vec<f64> {
    (low.ceil() as i32..=high.floor() as i32).map(f64::from).collect()
}

/// Rounds up to 1, 2 or 5 times a power of ten.
fn round_step(least: f64) -> f64 {
    let power = 10_f64.powf(least.log10().floor());
    let factor = [1.0, 2.0, 5.0, 10.0].into_iter().find(|factor| factor * power >= least);
    factor.unwrap_or(10.0) * power
}

/// Formats a number compactly, such as `1.2 M` or `300 k`.
fn short(number: f64) -> String {
    let (scaled, unit) = match number {
        1e6.. => (number / 1e6, " M"),
        1e4.. => (number / 1e3, " k"),
        _ => (number, ""),
    };
    let digits = if scaled < 0.095 { 3 } else { 2 };
    let text = format!("{scaled:.digits$}");
    format!("{}{unit}", text.trim_end_matches('0').trim_end_matches('.'))
}

/// A named line.
pub(crate) struct Series {
    pub(crate) name: String,
    pub(crate) points: Vec<(f64, f64)>,
}

/// The label and scale of an axis.
pub(crate) type AxisKind = (&'static str, Scale);

pub(crate) struct Plot {
    pub(crate) title: &'static str,
    pub(crate) x: AxisKind,
    pub(crate) y: AxisKind,
    pub(crate) series: Vec<Series>,
    /// The positions of vertical event markers.
    pub(crate) marks: Vec<f64>,
    /// The position of a horizontal reference line.
    pub(crate) level: Option<f64>,
    /// Whether to draw a dot at each point.
    pub(crate) has_dots: bool,
}

impl Plot {
    /// Returns the CSS colour of a series, for the legend.
    pub(crate) fn colour(place: usize) -> String {
        let RGBColor(red, green, blue) = COLOURS[place % COLOURS.len()];
        format!("#{red:02x}{green:02x}{blue:02x}")
    }

    /// Renders the plot for a page that has its own legend.
    pub(crate) fn svg(&self) -> Result<String, Box<dyn Error>> {
        self.render(false)
    }

    /// Renders the plot with a background and a legend.
    pub(crate) fn svg_file(&self) -> Result<String, Box<dyn Error>> {
        self.render(true)
    }

    fn render(&self, is_file: bool) -> Result<String, Box<dyn Error>> {
        let ((x_name, x), (y_name, y)) = (self.x, self.y);
        let points = || self.series.iter().flat_map(|series| &series.points);
        let across = x.axis(points().map(|point| x.place(point.0)));
        let heights = points().map(|point| point.1).chain(self.level);
        let up = y.axis(heights.map(|height| y.place(height)));
        let Range { start: left, end: right } = across.ends;
        let Range { start: bottom, end: top } = up.ends;
        let mut svg = String::new();
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        if is_file {
            area.fill(&WHITE)?;
        }
        let font = ("sans-serif", TEXT).into_font().color(&INK);
        let mut chart = ChartBuilder::on(&area)
            .margin(12)
            .margin_right(28)
            .x_label_area_size(48)
            .y_label_area_size(72)
            .build_cartesian_2d(across, up)?;
        chart
            .configure_mesh()
            .axis_style(INK)
            .bold_line_style(GRID)
            .label_style(font.clone())
            .axis_desc_style(font.clone())
            .x_desc(x_name)
            .y_desc(y_name)
            .x_label_formatter(&|place| x.label(*place))
            .y_label_formatter(&|place| y.label(*place))
            .draw()?;
        let faint = ShapeStyle { color: INK.mix(0.6), filled: false, stroke_width: 1 };
        let marks =
            self.marks.iter().map(|mark| x.place(*mark)).map(|at| [(at, bottom), (at, top)]);
        let level = self.level.map(|level| y.place(level)).map(|at| [(left, at), (right, at)]);
        for line in marks.chain(level) {
            chart.draw_series([PathElement::new(line, faint)])?;
        }
        for (place, series) in self.series.iter().enumerate() {
            let colour = COLOURS[place % COLOURS.len()];
            let points: Vec<_> =
                series.points.iter().map(|point| (x.place(point.0), y.place(point.1))).collect();
            let stroke = colour.stroke_width(2);
            let line = chart.draw_series(LineSeries::new(points.clone(), stroke))?;
            let sample = move |(x, y)| PathElement::new([(x, y), (x + 20, y)], stroke);
            line.label(&series.name).legend(sample);
            if self.has_dots {
                let dots = points.into_iter().map(|point| Circle::new(point, 3, colour.filled()));
                chart.draw_series(dots)?;
            }
        }
        if is_file {
            let mut legend = chart.configure_series_labels();
            legend.position(SeriesLabelPosition::UpperLeft).label_font(font).draw()?;
        }
        area.present()?;
        drop(chart);
        drop(area);
        Ok(svg)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_labels_are_round_and_in_range() {
        let labels = |scale: Scale, values: &[f64]| {
            let axis = scale.axis(values.iter().map(|value| scale.place(*value)));
            let Range { start, end } = axis.ends;
            assert!(
                axis.labels.iter().all(|place| (start..=end).contains(place)),
                "{labels:?}",
                labels = axis.labels
            );
            axis.labels.into_iter().map(|place| scale.label(place)).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(labels(Scale::Linear, &[3.0, 262_000.0]), "0 100 k 200 k");
        assert_eq!(labels(Scale::Linear, &[]), "0 0.2 0.4 0.6 0.8 1");
        assert_eq!(labels(Scale::Logarithmic, &[1.0, 4096.0]), "1 10 100 1000");
        assert_eq!(labels(Scale::Logarithmic, &[64.0]), "50");
        assert_eq!(labels(Scale::Nines, &[0.0, 0.9991]), "0 % 90 % 99 % 99.9 % 99.99 %");
    }
}
