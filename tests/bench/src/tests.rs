use std::fs;

use anyhow::bail;
use serde_json::json;
use tempfile::NamedTempFile;

use super::*;

/// Runs a bench at this commit. Returns its error, or an empty text.
fn run_at(
    commit: &str,
    kills: u8,
    file: &NamedTempFile,
    measure: impl FnOnce(&mut Report) -> Result<()>,
) -> String {
    let outcome = run("test", json!({"kills": kills}), Some(file.path()), |report| {
        commit.clone_into(&mut report.commit);
        measure(report)
    });
    outcome.map_or_else(|error| format!("{error:#}"), |_| String::new())
}

/// Measures a part with one sample, one record and one false verdict.
fn part(report: &mut Report, name: &str, ms: f64) -> Result<()> {
    report.part(name, |report| {
        report.push(name, Unit::Ms, ms);
        report.false_verdicts += 1;
        report.record(ms)
    })
}

fn samples(file: &NamedTempFile) -> Vec<f64> {
    let series = Report::read(file.path()).unwrap().series;
    series.into_iter().flat_map(|series| series.samples).collect()
}

#[test]
fn percentiles_are_by_nearest_rank() {
    let of = |samples: &[f64]| [50, 99, 100].map(|percent| percentile(samples, percent));
    let hundred = Vec::from_iter((1..=100).rev().map(f64::from));
    assert_eq!(of(&hundred), [Some(50.0), Some(99.0), Some(100.0)]);
    assert_eq!(of(&[7.0]), [Some(7.0); 3]);
    assert_eq!(of(&[]), [None; 3]);
}

#[test]
fn file_has_exactly_the_promised_fields() {
    let file = NamedTempFile::new().unwrap();
    run_at("abc", 1, &file, |report| {
        report.add("verdict", vec![140.1254, NEVER]);
        report.push("rss", Unit::MiB, 2.0);
        Ok(())
    });
    let expected = json!({
        "bench": "test", "commit": "abc", "machine": origin::machine(), "config": {"kills": 1},
        "series": [
            {"name": "verdict", "n": 2, "p50_ms": 140.125, "p99_ms": null, "max_ms": null,
             "samples_ms": [140.125, null]},
            {"name": "rss", "unit": "mib", "n": 1, "p50": 2.0, "p99": 2.0, "max": 2.0, "samples": [2.0]},
        ],
        "false_verdicts": 0,
    });
    let stored: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    assert_eq!(stored, expected);
    assert_eq!(samples(&file), [140.125, NEVER, 2.0]);
    let table = Report::read(file.path()).unwrap().table();
    assert!(table.contains("rss      1    2.00  2.00  2.00   MiB"), "{table}");
}

#[test]
fn empty_series_fails_the_bench_unless_it_may_be_empty() {
    let file = NamedTempFile::new().unwrap();
    let error = |samples, may_be_empty| {
        run_at("abc", 1, &file, |report| {
            report.add("kexec", samples).may_be_empty_if(may_be_empty);
            Ok(())
        })
    };
    assert_eq!(error(vec![], false), "the series kexec has no samples");
    assert_eq!(error(vec![NEVER], false), "the series kexec has no samples");
    assert_eq!(error(vec![], true), "");
    assert_eq!(run_at("abc", 1, &file, |_| Ok(())), "nothing was measured");
    assert!(Report::read(file.path()).unwrap().get("kexec").is_some());
}

#[test]
fn later_run_skips_only_what_the_same_code_and_config_have_finished() {
    let file = NamedTempFile::new().unwrap();
    run_at("abc", 1, &file, |report| {
        part(report, "a", 1.0)?;
        assert_eq!(samples(&file), [1.0], "a part is saved at once");
        part(report, "b", 2.0)
    });
    for (commit, kills, name, ms, expected) in [
        ("abc", 1, "b", 3.0, [1.0, 2.0]),
        ("abc", 2, "b", 4.0, [1.0, 4.0]),
        ("abc", 1, "a", 5.0, [1.0, 4.0]),
        ("def", 1, "a", 6.0, [4.0, 6.0]),
        ("def-dirty", 1, "a", 7.0, [4.0, 7.0]),
        ("def-dirty", 1, "a", 8.0, [4.0, 8.0]),
    ] {
        assert_eq!(run_at(commit, kills, &file, |report| part(report, name, ms)), "");
        assert_eq!(samples(&file), expected);
        let stored = Report::read(file.path()).unwrap();
        assert_eq!(stored.records::<f64>("").unwrap(), expected);
        assert_eq!(stored.false_verdicts, 2);
    }
}

#[test]
fn failed_part_is_reported_and_measured_again() {
    let file = NamedTempFile::new().unwrap();
    let error = run_at("abc", 1, &file, |report| {
        part(report, "a", 1.0)?;
        report.parts_together(["a", "b"], |parts| {
            for (name, report) in parts {
                report.push(*name, Unit::Ms, 2.0);
            }
            bail!("no verdict")
        })
    });
    assert_eq!((error.as_str(), samples(&file)), ("no verdict", vec![1.0, 2.0]));
    assert_eq!(Report::read(file.path()).unwrap().error, Some(error));
    run_at("abc", 1, &file, |report| part(report, "b", 3.0));
    run_at("def", 1, &file, |report| report.part("b", |_| bail!("no lab")));
    assert_eq!(samples(&file), [1.0, 3.0]);
}

#[test]
fn foreign_file_is_refused_and_left_alone() {
    let file = NamedTempFile::new().unwrap();
    run_at("abc", 1, &file, |report| part(report, "a", 1.0));
    let fits = |kills| ensure_comparable(Some(file.path()), &json!({"kills": kills}), &["kills"]).is_ok();
    assert_eq!([1, 2].map(fits), [true, false]);
    let own = fs::read_to_string(&file).unwrap();
    for (text, reason) in [
        (own.replace(&origin::machine(), "a laptop"), "a laptop"),
        (own.replace("test", "other"), "the bench other"),
        ("[]".to_owned(), "no report"),
    ] {
        fs::write(&file, &text).unwrap();
        let error = run_at("abc", 1, &file, |report| part(report, "b", 2.0));
        assert!(
            error.contains(reason) && error.contains("another file"),
            "{error}"
        );
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
    }
}

#[test]
fn joined_file_has_the_newest_finished_parts_with_their_own_parameters() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut all = Report::new("failover", json!(1));
    for (rounds, name) in [(1, "a"), (2, "b"), (3, "a")] {
        let file = folder.path().join(rounds.to_string());
        let outcome = run("failover", json!(rounds), Some(&file), |report| {
            report.part(name, |report| {
                report.count(name, rounds);
                report.false_verdicts = rounds;
                Ok(())
            })?;
            report.part("broken", |report| {
                report.count("broken", 1);
                bail!("no lab")
            })
        });
        assert!(outcome.is_err());
        all.join(&file)?;
    }
    let series = all
        .series
        .iter()
        .map(|series| (series.name.as_str(), series.max()));
    assert_eq!(Vec::from_iter(series), [("b", Some(2.0)), ("a", Some(3.0))]);
    let configs = all.parts.iter().map(|part| part.config.clone());
    assert_eq!(Vec::from_iter(configs), [Some(json!(2)), Some(json!(3))]);
    assert_eq!(all.false_verdicts, 5);
    assert!(all.join(&folder.path().join("missing")).is_err());
    Ok(())
}
