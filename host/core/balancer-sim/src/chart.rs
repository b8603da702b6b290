//! Renders latency by policy as an SVG chart: one row per policy, with p50, p90 and p99 on a
//! logarithmic scale that all panels share. The SVG has no scripts or embedded fonts, follows the
//! light or dark colour scheme, and never conveys information by colour alone.

use std::fmt;

use crate::comparison::{Comparison, PolicyResult};
use crate::stats::{RunStats, latency, share};

/// A chart with one panel per comparison. `to_string` returns the SVG file.
#[derive(Clone, Copy, Debug)]
pub struct Chart<'a>(pub &'a [Comparison]);

const WIDTH: u32 = 760;
const MARGIN: u32 = 24;
/// The x range of the scale, leaving space for a label on each side.
const SCALE: (f64, f64) = (222.0, 600.0);
const ROW: u32 = 26;
/// From the top of a panel to its first row, and from its last row to its end.
const HEAD: u32 = 84;
const FOOT: u32 = 46;
/// A longer name would run into the numbers.
const NAME_CHARS_MAX: usize = 21;
/// Tick positions in microseconds, spaced so that their labels fit.
const TICKS: [u64; 18] = [
    100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000,
    1_000_000, 2_000_000, 5_000_000, 10_000_000, 20_000_000, 50_000_000,
];

/// Later rules win: built-in policies, the candidate, and both again for dark schemes.
const STYLE: &str = "\
text { font: 13px system-ui, -apple-system, 'Segoe UI', Roboto, 'DejaVu Sans', sans-serif; fill: #1f2328 }
.paper { fill: #ffffff }
.title { font-size: 17px; font-weight: 600 }
.quiet { font-size: 12px; fill: #59636e }
.grid { stroke: #e4e7eb }
.range { stroke: #a9bfd6; stroke-width: 6; stroke-linecap: round }
.seeds { stroke: #3d6690; stroke-width: 1.5 }
.mark { fill: #3d6690; stroke: #ffffff; stroke-width: 1.5 }
.hollow { fill: #ffffff; stroke: #3d6690; stroke-width: 2 }
.loud, .candidate .name, .candidate .value { font-weight: 700 }
.low, .value { paint-order: stroke; stroke: #ffffff; stroke-width: 5px }
.candidate .range { stroke: #f3b48f }
.candidate .seeds { stroke: #bc4c00 }
.candidate .mark { fill: #bc4c00 }
.candidate .hollow { stroke: #bc4c00 }
@media (prefers-color-scheme: dark) {
text { fill: #e6edf3 }
.paper { fill: #0d1117 }
.quiet { fill: #9da7b3 }
.grid { stroke: #272e38 }
.range { stroke: #34506e }
.seeds { stroke: #8ab4e0 }
.mark { fill: #8ab4e0; stroke: #0d1117 }
.hollow { fill: #0d1117; stroke: #8ab4e0 }
.low, .value { stroke: #0d1117 }
.candidate .range { stroke: #7a4520 }
.candidate .seeds { stroke: #ffa657 }
.candidate .mark { fill: #ffa657 }
.candidate .hollow { stroke: #ffa657 }
}";

impl fmt::Display for Chart<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let height = MARGIN + self.0.iter().map(panel_height).sum::<u32>();
        writeln!(
            f,
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
             width=\"{WIDTH}\" height=\"{height}\" role=\"img\" aria-labelledby=\"title words\">\n\
             <title id=\"title\">Latency by balancing policy</title>"
        )?;
        self.write_description(f)?;
        writeln!(f, "<style>\n{STYLE}\n</style>")?;
        writeln!(f, "<rect class=\"paper\" width=\"{WIDTH}\" height=\"{height}\" rx=\"8\"/>")?;
        let scale = Scale::of(self.0);
        let mut top = MARGIN;
        for comparison in self.0 {
            panel(f, comparison, &scale, top)?;
            top += panel_height(comparison);
        }
        f.write_str("</svg>\n")
    }
}

impl Chart<'_> {
    fn write_description(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<desc id=\"words\">")?;
        for comparison in self.0 {
            write!(f, "{}, the best first:", comparison.scenario.name())?;
            for (nth, result) in comparison.policies.iter().enumerate() {
                let RunStats { p50_us, p99_us, errors_ppm, .. } = &result.figures;
                write!(
                    f,
                    "{} {}: p50 {}, p99 {}, errors {}",
                    if nth == 0 { "" } else { ";" },
                    escaped(&result.policy),
                    latency(p50_us.median),
                    latency(p99_us.median),
                    share(errors_ppm.median)
                )?;
            }
            f.write_str(". ")?;
        }
        f.write_str("</desc>\n")
    }
}

fn rows(comparison: &Comparison) -> u32 {
    u32::try_from(comparison.policies.len()).unwrap_or(0)
}

fn panel_height(comparison: &Comparison) -> u32 {
    HEAD + ROW * rows(comparison) + FOOT
}

struct Scale {
    low_us: u64,
    high_us: u64,
}

impl Scale {
    fn of(comparisons: &[Comparison]) -> Self {
        let results = || comparisons.iter().flat_map(|comparison| &comparison.policies);
        let low_us = results().map(|result| result.figures.p50_us.median).min();
        let high_us = results().map(|result| result.figures.p99_us.high).max();
        let low_us = low_us.unwrap_or(0).max(1);
        Self { low_us, high_us: high_us.unwrap_or(0).max(2 * low_us) }
    }

    fn x(&self, us: u64) -> f64 {
        let part = |us: u64| (us.max(self.low_us) as f64 / self.low_us as f64).ln();
        SCALE.0 + (SCALE.1 - SCALE.0) * part(us) / part(self.high_us)
    }
}

fn panel(
    f: &mut fmt::Formatter<'_>,
    comparison: &Comparison,
    scale: &Scale,
    top: u32,
) -> fmt::Result {
    let (right, terms) = (WIDTH - MARGIN, comparison.describe_setup());
    let (title, under, heads) = (top + 14, top + 35, top + HEAD - 18);
    writeln!(
        f,
        "<text class=\"title\" x=\"{MARGIN}\" y=\"{title}\">Latency by policy: {}</text>\n\
         <text class=\"quiet\" x=\"{MARGIN}\" y=\"{under}\">{terms}; thin lines: p99 from the \
         lowest to the highest seed</text>",
        comparison.scenario.name()
    )?;
    legend(f, heads)?;
    writeln!(
        f,
        "<text class=\"quiet\" x=\"{right}\" y=\"{heads}\" text-anchor=\"end\">errors</text>"
    )?;
    let bottom = top + HEAD + ROW * rows(comparison);
    for us in TICKS.into_iter().filter(|us| (scale.low_us..=scale.high_us).contains(us)) {
        let x = scale.x(us);
        writeln!(
            f,
            "<line class=\"grid\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{}\" y2=\"{bottom}\"/>\n\
             <text class=\"quiet\" x=\"{x:.1}\" y=\"{}\" text-anchor=\"middle\">{}</text>",
            top + HEAD - 6,
            bottom + 16,
            latency(us)
        )?;
    }
    let mut middle = top + HEAD + ROW / 2;
    for result in &comparison.policies {
        row(f, result, scale, middle)?;
        middle += ROW;
    }
    Ok(())
}

fn legend(f: &mut fmt::Formatter<'_>, base: u32) -> fmt::Result {
    let middle = base - 4;
    let mut x = 226;
    for (class, radius, label) in
        [("hollow", "4", "p50"), ("mark", "3.5", "p90"), ("mark", "6", "p99")]
    {
        writeln!(
            f,
            "<circle class=\"{class}\" cx=\"{x}\" cy=\"{middle}\" r=\"{radius}\"/>\
             <text class=\"quiet\" x=\"{}\" y=\"{base}\">{label}</text>",
            x + 10
        )?;
        x += 52;
    }
    writeln!(
        f,
        "<text class=\"quiet\" x=\"{x}\" y=\"{base}\">latency of answers, logarithmic</text>"
    )
}

fn row(f: &mut fmt::Formatter<'_>, result: &PolicyResult, scale: &Scale, y: u32) -> fmt::Result {
    let RunStats { p50_us, p90_us, p99_us, errors_ppm, .. } = &result.figures;
    let [low, middle, high] = [p50_us, p90_us, p99_us].map(|figure| scale.x(figure.median));
    let (from, to) = (scale.x(p99_us.low), scale.x(p99_us.high));
    let (base, right) = (y + 4, WIDTH - MARGIN);
    let class = if result.candidate { " class=\"candidate\"" } else { "" };
    // Error rates of 1 % or more are shown in bold.
    let errors = if errors_ppm.median < 10_000 { "quiet" } else { "loud" };
    writeln!(
        f,
        "<g{class}>\n\
         <text class=\"name\" x=\"{MARGIN}\" y=\"{base}\">{}</text>\n\
         <line class=\"range\" x1=\"{low:.1}\" x2=\"{high:.1}\" y1=\"{y}\" y2=\"{y}\"/>\n\
         <line class=\"seeds\" x1=\"{from:.1}\" x2=\"{to:.1}\" y1=\"{y}\" y2=\"{y}\"/>\n\
         <circle class=\"hollow\" cx=\"{low:.1}\" cy=\"{y}\" r=\"4\"/>\n\
         <circle class=\"mark\" cx=\"{middle:.1}\" cy=\"{y}\" r=\"3.5\"/>\n\
         <circle class=\"mark\" cx=\"{high:.1}\" cy=\"{y}\" r=\"6\"/>\n\
         <text class=\"quiet low\" x=\"{:.1}\" y=\"{base}\" text-anchor=\"end\">{}</text>\n\
         <text class=\"value\" x=\"{:.1}\" y=\"{base}\">{}</text>\n\
         <text class=\"{errors}\" x=\"{right}\" y=\"{base}\" text-anchor=\"end\">{}</text>\n\
         </g>",
        escaped(&shortened(&result.policy)),
        low - 9.0,
        latency(p50_us.median),
        to.max(high + 6.0) + 6.0,
        latency(p99_us.median),
        share(errors_ppm.median)
    )
}

fn shortened(name: &str) -> String {
    if name.chars().count() <= NAME_CHARS_MAX {
        return name.to_owned();
    }
    name.chars().take(NAME_CHARS_MAX - 1).chain(['…']).collect()
}

/// Escapes a name for XML. Names come from file names, which may contain almost any character.
fn escaped(name: &str) -> String {
    let mut text = String::new();
    for character in name.chars() {
        match character {
            '&' => text.push_str("&amp;"),
            '<' => text.push_str("&lt;"),
            '>' => text.push_str("&gt;"),
            _ if character.is_control() => text.push('\u{fffd}'),
            _ => text.push(character),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use quorate_policy::native::NAMES;

    use super::*;
    use crate::comparison::ComparedPolicy;
    use crate::scenario::{Scenario, Setup};

    fn comparison(scenario: Scenario) -> Comparison {
        let setup = Setup { scenario, endpoints: 10, load_ppm: 700_000 };
        let mut results: Vec<PolicyResult> =
            NAMES.map(|name| ComparedPolicy::native(name).run(&setup, 1).unwrap()).into();
        results[0].policy = "<mine> & a name that is long.wasm".to_owned();
        results[0].candidate = true;
        Comparison::new(&setup, 1, results)
    }

    #[test]
    fn chart_has_row_for_every_policy() {
        let comparisons = [comparison(Scenario::SlowNode), comparison(Scenario::Heterogeneous)];
        let picture = Chart(&comparisons).to_string();
        let rows: usize = comparisons.iter().map(|comparison| comparison.policies.len()).sum();
        assert_eq!(picture.matches("class=\"name\"").count(), rows);
        assert_eq!(picture.matches("class=\"candidate\"").count(), 2);
        assert!(picture.contains(">&lt;mine&gt; &amp; a name that…<"), "{picture}");
        for rest in picture.split(" cx=\"").skip(1) {
            let x: f64 = rest.split('"').next().unwrap().parse().unwrap();
            assert!((SCALE.0..=SCALE.1).contains(&x), "{x}");
        }
    }
}
