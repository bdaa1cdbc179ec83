//! Measurement and reporting: latencies, CPU time, tables and charts.

pub(crate) mod chart;
mod cpu;
pub(crate) mod cpu_clock;
mod figures;
pub(crate) mod page;
mod sample;

pub(crate) use cpu::{Cores, CpuTimes};
pub(crate) use figures::{figure, markdown_table, median, millis};
pub(crate) use sample::{Percentiles, Sample, Summary};
