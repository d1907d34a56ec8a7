//! Compares the end of a run with its beginning, and finds what has grown.
//!
//! Each part of a run has the same loads and restarts. So a host has processes of the same ages in each part, and a
//! restart at another moment does not look like growth. The median of a part ignores a few samples of a process that has
//! just started, or of a short peak.

use anyhow::{Context, Result};
use detector_bench::{Report, Unit};

use super::sampler::Samples;
use super::usage::Usage;

/// Something that a process uses, and that must not grow.
#[derive(Debug)]
struct Resource {
    name: &'static str,
    unit: Unit,
    of: fn(&Usage) -> u64,
    /// Growth that is allowed from the first measured part to the last one.
    allowed: u64,
}

/// Everything that is compared. A leak adds up with each restart of another host, and at least eight of them lie between
/// the compared parts. So small differences are no leak: the allocator keeps pages that are free, and a steward opens its
/// file of incidents at the first incident.
const RESOURCES: [Resource; 4] = [
    Resource {
        name: "memory_kib",
        unit: Unit::KiB,
        of: |usage| usage.memory_kib,
        allowed: 512,
    },
    Resource {
        name: "open_files",
        unit: Unit::Count,
        of: |usage| usage.open_files,
        allowed: 1,
    },
    Resource {
        name: "map_entries",
        unit: Unit::Count,
        of: |usage| usage.map_entries,
        allowed: 0,
    },
    Resource {
        name: "pins",
        unit: Unit::Count,
        of: |usage| usage.pins,
        allowed: 0,
    },
];

/// The medians of one host in the first measured part and in the last one, in the order of [`RESOURCES`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Comparison {
    host: String,
    /// How often its process was replaced, from the first sample to the last one.
    restarts: usize,
    medians: [(u64, u64); RESOURCES.len()],
}

impl Comparison {
    /// Compares two parts of the run, for each of these hosts.
    pub(super) fn all<'a>(
        samples: &Samples,
        hosts: impl IntoIterator<Item = &'a String>,
        first: usize,
        last: usize,
    ) -> Result<Vec<Self>> {
        let compare = |host: &String| {
            let samples = samples.get(host).map_or(&[][..], Vec::as_slice);
            let median = |resource: &Resource, part| {
                let of_part = samples.iter().filter(|sample| sample.part == part);
                let mut values: Vec<u64> = of_part.map(|sample| (resource.of)(&sample.usage)).collect();
                values.sort_unstable();
                let middle = values.get(values.len() / 2).copied();
                middle.with_context(|| format!("{host} has no samples in part {part}"))
            };
            let mut medians = [(0, 0); RESOURCES.len()];
            for (pair, resource) in medians.iter_mut().zip(&RESOURCES) {
                *pair = (median(resource, first)?, median(resource, last)?);
            }
            let mut processes: Vec<_> = samples.iter().map(|sample| sample.process).collect();
            processes.dedup();
            Ok(Self {
                host: host.clone(),
                restarts: processes.len().saturating_sub(1),
                medians,
            })
        };
        hosts.into_iter().map(compare).collect()
    }

    /// Adds its restarts, and the change of each median.
    pub(super) fn add_to(&self, report: &mut Report) {
        report.count(format!("{}/restarts", self.host), self.restarts);
        for (&(first, last), resource) in self.medians.iter().zip(&RESOURCES) {
            let name = format!("{}/{}_growth", self.host, resource.name);
            report.push(name, resource.unit, last as f64 - first as f64);
        }
    }

    /// Describes each resource that has grown.
    pub(super) fn growth(&self) -> impl Iterator<Item = String> {
        let pairs = self.medians.iter().zip(&RESOURCES);
        let grown = pairs.filter(|((first, last), resource)| *last > first + resource.allowed);
        grown.map(|((first, last), resource)| {
            format!("{}: {} grew from {first} to {last}", self.host, resource.name)
        })
    }
}

/// Adds a series for each host and resource, and one with the times of its samples.
pub(super) fn add_samples(report: &mut Report, samples: &Samples) {
    for (host, samples) in samples {
        let times = samples.iter().map(|sample| sample.at_s);
        report.extend(format!("{host}/at_s"), Unit::Seconds, times);
        for Resource { name, unit, of, .. } in RESOURCES {
            let values = samples.iter().map(|sample| of(&sample.usage) as f64);
            report.extend(format!("{host}/{name}"), unit, values);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::sampler::Sample;
    use super::*;

    /// Samples of parts 1 and 2, with these numbers of open files.
    fn samples(first: &[u64], last: &[u64]) -> Samples {
        let of_part = |part, files: &[u64]| {
            let sample = |open_files: &u64| Sample {
                at_s: 0.0,
                part,
                process: i32::try_from(part).unwrap(),
                usage: Usage {
                    memory_kib: 100 * open_files,
                    open_files: *open_files,
                    ..Usage::default()
                },
            };
            files.iter().map(sample).collect::<Vec<_>>()
        };
        let all = [of_part(1, first), of_part(2, last)].concat();
        [("node-4".to_owned(), all)].into()
    }

    fn compare(first: &[u64], last: &[u64]) -> Result<Vec<Comparison>> {
        Comparison::all(&samples(first, last), ["node-4".to_owned()].iter(), 1, 2)
    }

    fn growth(first: &[u64], last: &[u64]) -> Vec<String> {
        let all = compare(first, last).unwrap();
        all.iter().flat_map(Comparison::growth).collect()
    }

    #[test]
    fn two_more_files_in_most_samples_are_growth() {
        assert_eq!(growth(&[41], &[42]), Vec::<String>::new());
        assert_eq!(
            growth(&[40, 41, 41], &[41, 43, 43]),
            ["node-4: open_files grew from 41 to 43"]
        );
        assert_eq!(
            growth(&[41, 41, 41], &[41, 60, 41]),
            Vec::<String>::new(),
            "a short peak"
        );
        assert_eq!(growth(&[42, 42, 42], &[7, 7, 7]), Vec::<String>::new());
    }

    #[test]
    fn memory_may_vary_a_little() {
        assert_eq!(growth(&[40], &[45]).len(), 1);
        assert_eq!(
            growth(&[40], &[46]),
            [
                "node-4: memory_kib grew from 4000 to 4600",
                "node-4: open_files grew from 40 to 46"
            ]
        );
    }

    #[test]
    fn host_without_samples_is_an_error() {
        let error = compare(&[40], &[]).unwrap_err();
        assert_eq!(error.to_string(), "node-4 has no samples in part 2");
        let never_sampled = ["node-5".to_owned()];
        assert!(Comparison::all(&samples(&[40], &[40]), &never_sampled, 1, 2).is_err());
    }

    #[test]
    fn report_shows_restarts_and_growth() {
        let mut report = Report::default();
        compare(&[40], &[41])
            .unwrap()
            .first()
            .unwrap()
            .add_to(&mut report);
        let figures = report.series.iter().filter_map(|series| series.p50());
        assert_eq!(Vec::from_iter(figures), [1.0, 100.0, 1.0, 0.0, 0.0]);
    }
}
