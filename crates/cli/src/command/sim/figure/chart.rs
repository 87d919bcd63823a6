//! Draws a figure as SVG.

use plotters::prelude::*;
use std::error::Error;

const SIZE: (u32, u32) = (960, 380);
const COLOURS: [RGBColor; 13] = [
    RGBColor(138, 90, 0),
    RGBColor(31, 111, 92),
    RGBColor(40, 82, 160),
    RGBColor(140, 40, 120),
    RGBColor(110, 110, 110),
    RGBColor(190, 60, 40),
    RGBColor(0, 160, 200),
    RGBColor(230, 140, 0),
    RGBColor(0, 0, 0),
    RGBColor(230, 100, 170),
    RGBColor(110, 170, 40),
    RGBColor(130, 110, 230),
    RGBColor(180, 170, 90),
];
const NAMES_PER_LINE: i32 = 6;
const LINE_HEIGHT: i32 = 20;

/// One point of a line. Its first numbers are the variable, the throughput and the latency.
pub(super) struct Row {
    pub(super) series: String,
    pub(super) numbers: Vec<f64>,
    /// The line to a modelled point is dashed.
    pub(super) is_modelled: bool,
}

impl Row {
    pub(super) fn new(series: &str, numbers: Vec<f64>) -> Self {
        Self { series: series.to_owned(), numbers, is_modelled: false }
    }

    pub(super) fn source(&self) -> &'static str {
        if self.is_modelled { "modelled" } else { "simulated" }
    }
}

/// Draws throughput on the left, latency on the right, and the legend below.
pub(super) fn draw(columns: &[&str], rows: &[Row], note: &str) -> Result<String, Box<dyn Error>> {
    let mut svg = String::new();
    {
        let more_height = (i32::try_from(series(rows).count())? - 1) / NAMES_PER_LINE * LINE_HEIGHT;
        let size = (SIZE.0, SIZE.1.saturating_add_signed(more_height));
        let area = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        area.fill(&WHITE)?;
        let (panels, legend) = area.split_vertically(SIZE.1 - 46);
        legend.draw(&Text::new(note, (70, 26 + more_height), ("sans-serif", 14)))?;
        let (left, right) = panels.split_horizontally(SIZE.0 / 2);
        let formula = columns.iter().position(|column| *column == "formula_per_s");
        let dashed = if formula.is_some() { " (dashed: bandwidth limit)" } else { "" };
        let x_label = columns.first().copied().unwrap_or_default().replace('_', " in ");
        if columns.contains(&"blocks_per_hour") {
            logarithmic_panel(&left, rows, "blocks of 1 MB per hour", &x_label, 1)?;
            logarithmic_panel(&right, rows, "delay in ms", &x_label, 2)?;
        } else {
            panel(&left, rows, &format!("requests per second{dashed}"), &x_label, 1, formula)?;
            panel(&right, rows, "median latency in ms", &x_label, 2, None)?;
        }
        for ((name, colour), at) in series(rows).zip(0..) {
            let (x, y) = (70 + at % NAMES_PER_LINE * 145, 10 + at / NAMES_PER_LINE * LINE_HEIGHT);
            legend.draw(&PathElement::new([(x, y), (x + 18, y)], colour.stroke_width(3)))?;
            legend.draw(&Text::new(name, (x + 24, y - 6), ("sans-serif", 15)))?;
        }
        area.present()?;
    }
    Ok(svg)
}

type Area<'a> = DrawingArea<SVGBackend<'a>, plotters::coord::Shift>;

fn series(rows: &[Row]) -> impl Iterator<Item = (&str, RGBColor)> {
    let lines = rows.chunk_by(|one, other| one.series == other.series);
    lines.filter_map(|rows| Some(rows.first()?.series.as_str())).zip(COLOURS.into_iter().cycle())
}

/// Plots a column whose values span several orders of magnitude.
fn logarithmic_panel(
    area: &Area<'_>,
    rows: &[Row],
    title: &str,
    x_label: &str,
    column: usize,
) -> Result<(), Box<dyn Error>> {
    let point = |row: &Row| Some((*row.numbers.first()?, row.numbers.get(column)?.max(1.0)));
    let widen = |it: [f64; 3], (x, y)| [it[0].max(x), it[1].min(y), it[2].max(y)];
    let [right, low, high] = rows.iter().filter_map(point).fold([1.0, f64::MAX, 1.0], widen);
    let mut builder = ChartBuilder::on(area);
    builder
        .caption(title, ("sans-serif", 15))
        .margin(12)
        .x_label_area_size(36)
        .y_label_area_size(56);
    let mut chart =
        builder.build_cartesian_2d(0.0..right * 1.05, (low / 2.0..high * 2.0).log_scale())?;
    let label = |it: &f64| format!("{it:.0}");
    chart
        .configure_mesh()
        .x_desc(x_label)
        .max_light_lines(0)
        .x_label_formatter(&label)
        .y_label_formatter(&label)
        .draw()?;
    for (name, colour) in series(rows) {
        let line = rows.iter().filter(|row| row.series == name).filter_map(point);
        chart.draw_series(LineSeries::new(line, colour.stroke_width(2)).point_size(2))?;
    }
    Ok(())
}

/// Plots the column `solid`, and optionally the column `dashed`, against the first column.
fn panel(
    area: &Area<'_>,
    rows: &[Row],
    title: &str,
    x_label: &str,
    solid: usize,
    dashed: Option<usize>,
) -> Result<(), Box<dyn Error>> {
    let axis_max = |column: usize| {
        let numbers = rows.iter().filter_map(|row| row.numbers.get(column).copied());
        numbers.fold(1.0, f64::max) * 1.05
    };
    let mut chart = ChartBuilder::on(area)
        .caption(title, ("sans-serif", 15))
        .margin(12)
        .x_label_area_size(36)
        .y_label_area_size(56)
        .build_cartesian_2d(
            0.0..axis_max(0),
            0.0..axis_max(solid).max(dashed.map_or(0.0, axis_max)),
        )?;
    chart
        .configure_mesh()
        .x_desc(x_label)
        .max_light_lines(0)
        .x_label_formatter(&|x| format!("{x:.0}"))
        .y_label_formatter(&|y| format!("{y:.0}"))
        .draw()?;
    for (name, colour) in series(rows) {
        let line = |column: usize| {
            let points = rows.iter().filter(move |row| row.series == name);
            points.filter_map(move |row| Some((*row.numbers.first()?, *row.numbers.get(column)?)))
        };
        // A series has its simulated points first.
        let simulated = rows.iter().filter(|it| it.series == name && !it.is_modelled).count();
        let style = colour.stroke_width(2);
        chart.draw_series(LineSeries::new(line(solid).take(simulated), style).point_size(2))?;
        if line(solid).count() > simulated {
            chart.draw_series(DashedLineSeries::new(
                line(solid).skip(simulated.saturating_sub(1)),
                5,
                4,
                style,
            ))?;
            chart.draw_series(line(solid).skip(simulated).map(|it| Cross::new(it, 3, colour)))?;
        }
        if let Some(dashed) = dashed {
            chart.draw_series(DashedLineSeries::new(line(dashed), 5, 4, colour.stroke_width(1)))?;
        }
    }
    Ok(())
}
