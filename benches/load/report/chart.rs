//! Line and bar charts in SVG. All sizes are pixels.

use super::figures::figure;
use anyhow::Result;
use plotters::coord::Shift;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

const WIDTH: u32 = 840;
const TITLE_HEIGHT: u32 = 40;
const PANEL_HEIGHT: u32 = 300;
const PANEL_COLUMNS: usize = 2;
const BAR_GROUP_HEIGHT: u32 = 50;
const FONT: &str = "sans-serif";
const GRID: RGBColor = RGBColor(0xd8, 0xde, 0xe4);
/// Series colors, in order of use.
const COLORS: [RGBColor; 3] =
    [RGBColor(0x6e, 0x77, 0x81), RGBColor(0x1f, 0x6f, 0xeb), RGBColor(0xbf, 0x5b, 0x04)];
/// Lines with more points are drawn without markers, which would obscure them.
const MARKERS_MAX: usize = 30;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// One series. Points that the axes cannot show, such as NaN, are left out.
pub(crate) struct Line {
    pub(crate) label: String,
    /// Pairs of x and y, neither negative, in the order in which they are joined.
    pub(crate) points: Vec<(f64, f64)>,
}

/// One plot with its legend.
pub(crate) struct Panel {
    /// Says what the y axis shows, with its unit.
    pub(crate) title: String,
    pub(crate) x_label: String,
    /// Whether the y axis is logarithmic. A linear axis begins at zero.
    pub(crate) is_logarithmic: bool,
    pub(crate) lines: Vec<Line>,
}

/// One series of a bar chart, with a value for each group.
pub(crate) struct Bars {
    pub(crate) label: String,
    pub(crate) values: Vec<f64>,
}

/// Draws a grid of panels, and returns the text of an SVG file.
pub(crate) fn lines(title: &str, panels: &[Panel]) -> Result<String> {
    let rows = panels.len().div_ceil(PANEL_COLUMNS);
    document(title, rows as u32 * PANEL_HEIGHT, |area| {
        let areas = area.split_evenly((rows, PANEL_COLUMNS));
        panels.iter().zip(&areas).try_for_each(|(panel, area)| panel.draw(area))
    })
}

/// Draws labeled groups of horizontal bars on one scale, and returns the text of an SVG file.
pub(crate) fn bars(title: &str, groups: &[&str], series: &[Bars]) -> Result<String> {
    let highest = series.iter().flat_map(|bars| bars.values.iter().copied()).fold(0.0, f64::max);
    let thickness = 0.8 / series.len() as f64;
    let style = TextStyle::from((FONT, 16)).pos(Pos::new(HPos::Left, VPos::Center));

    document(title, groups.len() as u32 * BAR_GROUP_HEIGHT, |area| {
        // The group labels are left of zero, and the first group is at the top.
        let left = -0.55 * highest;
        let mut chart = ChartBuilder::on(area)
            .margin(12)
            .build_cartesian_2d(left..1.15 * highest, groups.len() as f64..0.0)?;
        for (index, group) in groups.iter().enumerate() {
            chart.draw_series([Text::new(
                group.to_string(),
                (left, index as f64 + 0.4),
                &style,
            )])?;
        }

        for (side, (bars, color)) in series.iter().zip(COLORS).enumerate() {
            let top = |index: usize| index as f64 + side as f64 * thickness;
            let values = bars.values.iter().enumerate();
            let rectangles = values.clone().map(|(index, value)| {
                Rectangle::new(
                    [(0.0, top(index)), (*value, top(index) + thickness)],
                    color.filled(),
                )
            });
            chart.draw_series(rectangles)?.label(&bars.label).legend(move |at| swatch(at, color));

            chart.draw_series(values.map(|(index, value)| {
                let position = (value + 0.01 * highest, top(index) + thickness / 2.0);
                Text::new(figure(*value), position, &style)
            }))?;
        }

        let mut legend = chart.configure_series_labels();
        Ok(legend.position(SeriesLabelPosition::MiddleRight).label_font((FONT, 16)).draw()?)
    })
}

/// An SVG file with a title. Its white background keeps it readable on a dark page.
fn document(title: &str, height: u32, draw: impl FnOnce(&Area) -> Result<()>) -> Result<String> {
    let mut svg = String::new();
    {
        let root = SVGBackend::with_string(&mut svg, (WIDTH, TITLE_HEIGHT + height));
        let root = root.into_drawing_area();
        root.fill(&WHITE)?;
        draw(&root.margin(10, 0, 0, 0).titled(title, (FONT, 19, FontStyle::Bold))?)?;
        root.present()?;
    }
    Ok(svg)
}

/// The colored mark in front of a legend entry.
fn swatch((x, y): (i32, i32), color: RGBColor) -> Rectangle<(i32, i32)> {
    Rectangle::new([(x, y - 3), (x + 18, y + 3)], color.filled())
}

impl Panel {
    fn draw(&self, area: &Area) -> Result<()> {
        let points = self.lines.iter().flat_map(|line| self.visible_points(line));
        let (xs, ys): (Vec<f64>, Vec<f64>) = points.unzip();
        let x_max = xs.into_iter().fold(1.0, f64::max);
        let y_min = ys.iter().copied().reduce(f64::min).unwrap_or(1.0);
        let y_max = ys.into_iter().fold(1.0, f64::max);

        // The space above the highest point is for the legend.
        if self.is_logarithmic {
            self.draw_on_axes(area, x_max, (y_min / 2.0..y_max * 8.0).log_scale())
        } else {
            self.draw_on_axes(area, x_max, 0.0..y_max * 1.5)
        }
    }

    fn draw_on_axes<Y>(&self, area: &Area, x_max: f64, y_range: Y) -> Result<()>
    where
        Y: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
    {
        let mut chart = ChartBuilder::on(area)
            .caption(&self.title, (FONT, 16))
            .margin(12)
            .margin_right(24)
            .x_label_area_size(42)
            .y_label_area_size(46)
            .build_cartesian_2d(RangedCoordf64::from(0.0..x_max), y_range)?;
        chart
            .configure_mesh()
            .x_desc(&self.x_label)
            .x_labels(7)
            .y_labels(7)
            .x_label_formatter(&|tick| tick_label(*tick))
            .y_label_formatter(&|tick| tick_label(*tick))
            .label_style((FONT, 16))
            .max_light_lines(0)
            .bold_line_style(GRID)
            .draw()?;

        for (line, color) in self.lines.iter().zip(COLORS.into_iter().cycle()) {
            let marker = if line.points.len() <= MARKERS_MAX { 3 } else { 0 };
            let series = LineSeries::new(self.visible_points(line), color.filled().stroke_width(2));
            let drawn = chart.draw_series(series.point_size(marker))?;
            drawn.label(&line.label).legend(move |at| swatch(at, color));
        }

        let mut legend = chart.configure_series_labels();
        Ok(legend.position(SeriesLabelPosition::UpperLeft).label_font((FONT, 15)).draw()?)
    }

    fn visible_points(&self, line: &Line) -> Vec<(f64, f64)> {
        let mut points = line.points.clone();
        points.retain(|(x, y)| x.is_finite() && y.is_finite());
        if self.is_logarithmic {
            points.retain(|(_, y)| *y > 0.0);
        }
        points
    }
}

/// Formats a tick without floating-point noise, so that 3 * 0.1 prints as 0.3.
fn tick_label(tick: f64) -> String {
    ((tick * 1e6).round() / 1e6).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_that_a_logarithmic_axis_cannot_show_are_left_out() {
        let points = vec![(1.0, 2.0), (2.0, 0.0), (3.0, f64::NAN), (4.0, 50.0)];
        let panel = Panel {
            title: "p99 <ms>".into(),
            x_label: "minutes".into(),
            is_logarithmic: true,
            lines: vec![Line { label: "writes".into(), points }],
        };

        let svg = lines("Latency", &[panel]).unwrap();
        assert_eq!(svg.matches("<circle").count(), 2);
        assert!(svg.contains("p99 &lt;ms&gt;"), "{svg}");
    }
}
