//! Draws results as horizontal bars, in one or more panels.

use plotters::{
    coord::Shift,
    prelude::*,
    style::text_anchor::{HPos, Pos, VPos},
};
use std::error::Error;

const WIDTH: u32 = 860;
const LABEL_WIDTH: u32 = 330;
const BAR_HEIGHT: u32 = 22;
const TITLE_HEIGHT: u32 = 44;
const FONT: (&str, u32) = ("sans-serif", 16);

/// A group of bars that share one linear scale.
#[derive(Debug)]
pub(super) struct Panel {
    pub(super) title: String,
    pub(super) bars: Vec<Bar>,
}

#[derive(Debug)]
pub(super) struct Bar {
    pub(super) label: String,
    pub(super) value: f64,
    /// The text in parentheses after the value.
    pub(super) note: String,
    /// Whether the bar is green instead of grey.
    pub(super) is_quorate: bool,
    pub(super) is_bold: bool,
}

/// Returns an SVG image with the panels one below the other, and a line of text at the bottom.
pub(super) fn draw(panels: &[Panel], footer: &str) -> Result<String, Box<dyn Error>> {
    let height = panels.iter().map(Panel::height).sum::<u32>() + TITLE_HEIGHT;
    let mut svg = String::new();
    {
        let root = SVGBackend::with_string(&mut svg, (WIDTH, height)).into_drawing_area();
        root.fill(&WHITE)?;
        let mut rest = root.clone();
        for panel in panels {
            let (area, below) = rest.split_vertically(panel.height());
            panel.draw(&area)?;
            rest = below;
        }
        rest.draw(&Text::new(footer, (16, 18), FONT))?;
        root.present()?;
    }
    Ok(svg)
}

/// Rounds a figure to two significant digits, because runs differ in the third.
pub(super) fn two_digits(value: f64) -> String {
    format!("{value:.1e}").parse().unwrap_or(value).to_string()
}

impl Panel {
    fn height(&self) -> u32 {
        TITLE_HEIGHT + BAR_HEIGHT * self.bars.len() as u32
    }

    fn draw(&self, area: &DrawingArea<SVGBackend<'_>, Shift>) -> Result<(), Box<dyn Error>> {
        let bold = FONT.into_font().style(FontStyle::Bold);
        area.draw(&Text::new(self.title.as_str(), (16, 20), bold.clone()))?;
        // The scale leaves space for the text after the longest bar.
        let x_max = self.bars.iter().map(|bar| bar.value).fold(1.0, f64::max) * 1.4;
        let chart = ChartBuilder::on(area)
            .margin_top(TITLE_HEIGHT)
            .margin_left(LABEL_WIDTH)
            .build_cartesian_2d(0.0..x_max, self.bars.len() as f64..0.0)?;
        let plot = chart.plotting_area();
        for (index, bar) in self.bars.iter().enumerate() {
            let y = index as f64 + 0.5;
            let colour =
                if bar.is_quorate { RGBColor(31, 111, 92) } else { RGBColor(154, 165, 177) };
            plot.draw(&Rectangle::new([(0.0, y - 0.4), (bar.value, y + 0.4)], colour.filled()))?;
            let font = if bar.is_bold { bold.clone() } else { FONT.into_font() };
            let style = |anchor| TextStyle::from(font.clone()).pos(Pos::new(anchor, VPos::Center));
            let (left, middle) = chart.backend_coord(&(0.0, y));
            let top = area.get_base_pixel().1;
            area.draw_text(&bar.label, &style(HPos::Right), (left - 8, middle - top))?;
            let (right, _) = chart.backend_coord(&(bar.value, y));
            let text = format!("{} ({})", two_digits(bar.value), bar.note);
            area.draw_text(&text, &style(HPos::Left), (right + 6, middle - top))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_have_two_digits() {
        let texts = [0.654, 4.0, 9.97, 56.7, 10_868.0].map(two_digits);
        assert_eq!(texts, ["0.65", "4", "10", "57", "11000"]);
    }

    #[test]
    fn a_chart_shows_every_bar_with_its_label_and_value() {
        let bar = |label: &str, value| {
            let (label, note) = (label.to_owned(), "1 ms".to_owned());
            Bar { label, value, note, is_quorate: value > 0.0, is_bold: false }
        };
        let panel = Panel { title: "title".into(), bars: vec![bar("one", 812.4), bar("two", 0.0)] };
        let svg = draw(&[panel], "footer").unwrap();
        for text in ["title", "one", "810 (1 ms)", "two", "0 (1 ms)", "footer"] {
            assert!(svg.lines().any(|line| line == text), "{text}: {svg}");
        }
    }
}
