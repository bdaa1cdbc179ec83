//! The screen: a summary, the members, charts and the busiest keys, from top to bottom.

use super::busiest::{BusyPrefix, Keys, WINDOW};
use super::members::Cluster;
use super::rates::Rates;
use super::table::Table;
use super::units::{bytes, count, time};
use detcd_client::MemberProblem;
use ratatui::buffer::Buffer;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Rect};
use ratatui::style::{Color, Stylize};
use ratatui::symbols::bar::SEVEN_EIGHTHS as BAR;
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{RenderDirection, Sparkline, Widget};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The number of intervals that are kept, which is enough for the widest chart.
const HISTORY_SIZE: usize = 500;
/// Charts clamp latencies to this value, which is above the histograms' last buckets.
const SECONDS_MAX: f64 = 16.0;
/// The minimum height of the key list, which the charts shrink to preserve.
const KEY_LINES_MIN: u16 = 5;
/// How many of the busiest keys `--once` prints.
const PRINTED_KEYS: usize = 8;
const HELP: &str = "s sort  q quit";

struct Chart {
    title: &'static str,
    color: Color,
    unit: fn(f64) -> String,
    /// Extracts one member's value.
    value: fn(Rates) -> Option<f64>,
    /// Reduces the values of the members to one value for the cluster.
    combine: fn(f64, f64) -> f64,
}

const CHARTS: [Chart; 4] = [
    // Every member applies every write, but only one serves a read.
    Chart {
        title: "writes/s",
        color: Color::Cyan,
        unit: count,
        value: |rates| Some(rates.writes),
        combine: f64::max,
    },
    Chart {
        title: "reads/s",
        color: Color::Cyan,
        unit: count,
        value: |rates| Some(rates.reads),
        combine: |sum, reads| sum + reads,
    },
    Chart {
        title: "request p99",
        color: Color::Yellow,
        unit: time,
        value: |rates| Some(rates.request?.min(SECONDS_MAX)),
        combine: f64::max,
    },
    Chart {
        title: "sync p99",
        color: Color::Yellow,
        unit: time,
        value: |rates| Some(rates.sync?.min(SECONDS_MAX)),
        combine: f64::max,
    },
];

pub(super) struct Screen {
    /// The time represented by one chart column.
    interval: Duration,
    table: Table,
    /// Descriptions of the ongoing faults.
    pub(super) faults: Vec<String>,
    /// The value of each chart in each interval, the newest first.
    history: VecDeque<[Option<f64>; CHARTS.len()]>,
}

impl Screen {
    pub(super) fn new(interval: Duration) -> Screen {
        Screen { interval, table: Table::default(), faults: Vec::new(), history: VecDeque::new() }
    }

    pub(super) fn sort_by_next_column(&mut self) {
        self.table.sort_by_next_column();
    }

    /// Adds the current values to the charts.
    pub(super) fn extend_charts(&mut self, cluster: &Cluster<'_>) {
        let values = CHARTS.map(|chart| {
            let rates = cluster.samples().filter_map(|sample| sample.rates);
            rates.filter_map(chart.value).reduce(chart.combine)
        });
        self.history.push_front(values);
        self.history.truncate(HISTORY_SIZE);
    }

    /// Draws the members, a 2 by 2 grid of charts if there is room, and the busiest keys.
    pub(super) fn draw(
        &mut self,
        cluster: &Cluster<'_>,
        keys: &Keys,
        area: Rect,
        buffer: &mut Buffer,
    ) {
        let members = self.members(cluster, area.width);
        let members_height = u16::try_from(members.len()).unwrap_or(u16::MAX);
        let left = area.height.saturating_sub(members_height).saturating_sub(KEY_LINES_MIN);
        // There are two rows of charts, each of 3 to 7 lines: a title, bars and an empty line.
        let charts_height = if left < 6 { 0 } else { (left / 2).min(7) * 2 };
        let heights = [Length(members_height), Length(charts_height), Fill(1)];
        let [members_area, charts_area, keys_area] = Layout::vertical(heights).areas(area);

        if members[0].width() + HELP.len() < area.width.into() {
            Line::from(HELP.dim()).right_aligned().render(members_area, buffer);
        }
        Text::from(members).render(members_area, buffer);

        let rows = Layout::vertical([Fill(1); 2]).areas::<2>(charts_area);
        let cells = rows.map(|row| Layout::horizontal([Fill(1); 2]).spacing(4).areas::<2>(row));
        for (at, cell) in cells.into_iter().flatten().enumerate() {
            self.draw_chart(at, cell, buffer);
        }

        let key_count = keys_area.height.saturating_sub(1).into();
        Text::from(busiest(keys, area.width, key_count)).render(keys_area, buffer);
    }

    /// Renders the screen without charts or colors.
    pub(super) fn text(&mut self, cluster: &Cluster<'_>, keys: &Keys, width: u16) -> String {
        let lines = [self.members(cluster, width), busiest(keys, width, PRINTED_KEYS)].concat();
        lines.iter().map(|line| plain_line(line, width)).collect()
    }

    /// The lines above the charts: summary, alarms, member table, faults and clients.
    fn members(&mut self, cluster: &Cluster<'_>, width: u16) -> Vec<Line<'static>> {
        let mut lines = vec![summary(cluster), alarms(cluster)];
        lines.extend(self.table.lines(cluster, width.into()));
        lines.extend(self.faults.iter().map(|fault| Line::from(fault.clone()).red().bold()));
        lines.extend([clients(cluster), Line::default()]);
        lines
    }

    /// Draws `CHARTS[at]`: a title with the current and the peak value, and bars scaled to the
    /// peak.
    fn draw_chart(&self, at: usize, area: Rect, buffer: &mut Buffer) {
        let Chart { title, color, unit, .. } = CHARTS[at];
        let [head, bars, _] = Layout::vertical([Length(1), Fill(1), Length(1)]).areas(area);
        let values: Vec<Option<f64>> =
            self.history.iter().take(bars.width.into()).map(|values| values[at]).collect();
        let peak = values.iter().flatten().copied().reduce(f64::max);

        let now = values.first().copied().flatten().map_or("-".to_string(), unit);
        let seconds = self.interval.as_secs() * values.len() as u64;
        let span = format!("max {} in {seconds} s", peak.map_or("-".to_string(), unit));
        Line::from(span.dim()).right_aligned().render(head, buffer);
        Line::from(vec![format!("{title} ").into(), now.bold()]).render(head, buffer);

        // Each character cell can show eight bar heights. Round up so that small values stay
        // visible.
        let steps = u64::from(bars.height) * 8;
        let heights = values.iter().map(|value| match value {
            Some(value) => (value / peak.unwrap_or(1.0) * steps as f64).ceil() as u64,
            None => 0,
        });
        Sparkline::default()
            .data(heights)
            .max(steps)
            .direction(RenderDirection::RightToLeft)
            .fg(color)
            .render(bars, buffer);
    }
}

/// Renders a line without styles, truncated to `width` characters.
fn plain_line(line: &Line<'_>, width: u16) -> String {
    let text = line.to_string().replace(BAR, "#").replace(char::is_control, "");
    let cut: String = text.chars().take(width.into()).collect();
    format!("{}\n", cut.trim_end())
}

/// The first line of the screen. It says "no leader" only if a member reports that, because a
/// leader that can't be reached from here may still be leading.
fn summary(cluster: &Cluster<'_>) -> Line<'static> {
    let responding = cluster.samples().count();
    let all = cluster.rows.iter().filter(|row| row.id != 0 || !cluster.is_listed).count();
    let what = if cluster.is_listed { "members responding" } else { "endpoints serving" };
    let color = if responding == all { Color::Green } else { Color::Red };
    let members = format!("{responding} of {all} {what}").fg(color).bold();

    let leader = match cluster.leader_id {
        Some(id) => match cluster.rows.iter().find(|row| row.id == id) {
            Some(row) => Span::from(format!("led by {}", row.name)),
            None => Span::from(format!("led by {id:x}")),
        },
        None if cluster.lacks_leader => "no leader".red().bold(),
        None => "leader unknown".yellow(),
    };

    let revision =
        cluster.samples().filter_map(|sample| Some(sample.status.header?.revision)).max();
    let revision = revision.map(|revision| format!(", revision {revision}")).unwrap_or_default();
    Line::from(vec![members, ", ".into(), leader, revision.into()])
}

/// The alarms that members report, such as `NOSPACE`. If all is well, the line is empty.
fn alarms(cluster: &Cluster<'_>) -> Line<'static> {
    let mut names = BTreeSet::new();
    for error in cluster.samples().flat_map(|sample| &sample.status.errors) {
        if let Some(name) = MemberProblem::alarm_name(error) {
            names.insert(name);
        }
    }

    if !names.is_empty() {
        let names = Vec::from_iter(names).join(", ");
        Line::from(format!("alarm {names}: run detcdctl doctor for advice")).red().bold()
    } else if cluster.leader_id.is_none() {
        Line::from("run detcdctl doctor for advice").dim()
    } else {
        Line::default()
    }
}

/// The load of one client, summed over all members.
#[derive(Default)]
struct ClientLoad {
    /// `rejected` or `evicted`, if a member has limited this client.
    action: Option<&'static str>,
    calls_per_second: u64,
    held_bytes: u64,
}

/// Lists clients across all members, with limited clients first and then by request rate and
/// memory.
fn clients(cluster: &Cluster<'_>) -> Line<'static> {
    let mut loads = BTreeMap::<&str, ClientLoad>::new();
    for metrics in cluster.samples().filter_map(|sample| sample.probe.metrics.as_ref()) {
        for (client, action) in metrics.limited_clients() {
            loads.entry(host_or_name(client)).or_default().action = Some(action);
        }
        for (client, calls) in metrics.by_client("detcd_client_requests") {
            loads.entry(host_or_name(client)).or_default().calls_per_second += calls as u64;
        }
        for (client, held) in metrics.by_client("detcd_client_bytes") {
            loads.entry(host_or_name(client)).or_default().held_bytes += held as u64;
        }
    }
    if loads.is_empty() {
        return Line::default();
    }

    let mut loads = Vec::from_iter(loads);
    loads.sort_by_key(|(_, load)| {
        std::cmp::Reverse((load.action.is_some(), load.calls_per_second, load.held_bytes))
    });

    let mut spans = vec!["clients".dim()];
    for (client, load) in loads {
        let calls = count(load.calls_per_second as f64);
        let held = bytes(load.held_bytes as f64);
        let text = format!("  {} {calls}/s {held}", client.escape_debug());
        spans.push(match load.action {
            Some(action) => format!("{text} {action}").yellow(),
            None => Span::from(text),
        });
    }
    Line::from(spans)
}

/// The name to show for a client. Connections from one host count as unauthenticated until their
/// first request, so both kinds are shown as that host.
fn host_or_name(client: &str) -> &str {
    client.strip_prefix("address:").or(client.strip_prefix("unauthenticated:")).unwrap_or(client)
}

/// Lists the busiest keys, with bars scaled to the busiest.
fn busiest(keys: &Keys, width: u16, key_count: usize) -> Vec<Line<'static>> {
    let width = usize::from(width);
    let name_width = width / 2;
    let changes = format!("IN {} s", WINDOW.as_secs());
    let head = format!("{:name_width$}{changes:>8}", "BUSIEST KEYS");
    let mut lines = vec![Line::from(format!("{head:width$}")).reversed()];

    match keys {
        Keys::Unknown { reason } => lines.push(Line::from(format!("unknown: {reason}")).yellow()),
        Keys::Counted(prefixes) => {
            let bar_width = width.saturating_sub(name_width + 10) as u64;
            for BusyPrefix { prefix, changes } in prefixes.iter().take(key_count) {
                let name = String::from_utf8_lossy(prefix).escape_debug().to_string();
                let bar = BAR.repeat((changes * bar_width).div_ceil(prefixes[0].changes) as usize);
                let text = format!("{name:name_width$.name_width$}{changes:>8}  ");
                lines.push(Line::from(vec![text.into(), bar.blue()]));
            }
        }
    }
    lines
}
