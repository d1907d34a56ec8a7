//! The saved incidents, logs and rosters that commands take, and what they say about the parts that they cannot read.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test may panic")]

use std::process::Command;
use std::time::Duration;

use detector::host::log_rules::meaning;
use detector::host::problems::Problems;
use detector_core::roster::{PublicKey, file};
use detector_core::time::Instant;
use serde_json::{Value, json};

/// Runs the program with these words and a file with this text. Returns its exit code, its output and its standard error.
pub(crate) fn run(words: &str, text: &(impl ToString + ?Sized)) -> (i32, String, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text.to_string()).unwrap();
    let mut program = Command::new(env!("CARGO_BIN_EXE_detector"));
    let output = program
        .env_clear()
        .args(words.split(' '))
        .arg(file.path())
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (
        output.status.code().unwrap(),
        text(output.stdout),
        text(output.stderr),
    )
}

#[track_caller]
pub(crate) fn assert_has(text: &impl ToString, part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "{part:?} is not in {text}");
}

fn incident(number: u64) -> Value {
    json!({"kind": "NodeIncident", "metadata": {"name": format!("n1.{number}")}, "node": "n1", "startedMs": number,
        "verdict": "Dead", "mode": "observe", "pods": {"shop/web": {"outcome": "moved", "decidedMs": 9}}})
}

#[test]
fn incident_of_a_newer_steward_is_shown_and_its_unknown_part_is_named() {
    for (field, value) in [
        ("timeline", json!([{"at_ms": 0, "step": "novel"}])),
        ("timeline", json!([{"at_ms": 0, "step": "held", "hold": "novel"}])),
        ("timeline", json!([{"at_ms": 0, "step": "suspected", "novel": 1}])),
        (
            "pods",
            json!({"shop/web": {"outcome": "moved", "decidedMs": 9}, "shop/db": {"outcome": "novel", "decidedMs": 9}}),
        ),
        ("verdict", json!("novel")),
        ("force", json!({"proof": "novel"})),
        ("novel", json!({"a": 1})),
    ] {
        let mut list = json!({"items": [incident(1), incident(2)]});
        list["items"][1][field] = value;
        let (code, story, warning) = run("cluster explain n1 --from", &list);
        assert!(
            code == 0 && story.starts_with("n1.2 ") && story.contains("shop/web"),
            "{list}: {story}"
        );
        assert_has(&warning, "novel");
        assert_eq!(run("cluster explain n1.1 --from", &list).2, "");
        assert_has(&run("cluster score --from", &list).1, "novel");
        assert_has(&run("cluster score --output=json --from", &list).2, "novel");
        assert_has(&run("cluster report --html=/dev/stdout --from", &list).1, "novel");
    }
}

#[test]
fn explain_names_an_object_that_it_cannot_read_at_all() {
    let mut list = json!({"items": [incident(1), incident(2)]});
    list["items"][1]["startedMs"] = json!("soon");
    for node in ["n1", "n2"] {
        assert_has(
            &run(&format!("cluster explain {node} --from"), &list).2,
            "\"n1.2\" is left out",
        );
    }
}

#[test]
fn incidents_may_be_yaml_and_count_once() {
    let yaml = "items:\n- kind: NodeIncident\n  metadata:\n    name: n1.1\n  node: n1\n  startedMs: 1\n  verdict: Dead\n  \
        mode: observe\n  pods:\n    shop/web:\n      outcome: moved\n      decidedMs: 9\nkind: List\n";
    for words in ["cluster explain n1 --from", "cluster score --from"] {
        for copies in [1, 2] {
            assert_eq!(run(words, &yaml.repeat(copies)), run(words, &incident(1)));
        }
    }
}

#[test]
fn other_objects_are_no_history_without_deaths() {
    for (kind, items, code) in [
        ("List", json!([{"kind": "Pod", "metadata": {"name": "a"}}]), 1),
        ("List", json!([{"metadata": {"name": "a"}, "spec": {}}]), 1),
        ("PodList", json!([{"metadata": {"name": "a"}}]), 1),
        ("PodList", json!([]), 1),
        ("List", json!([]), 0),
        (
            "List",
            json!([{"kind": "ConfigMap", "metadata": {"name": "node-failure-detector-ledger"}}]),
            0,
        ),
    ] {
        let (found, _, error) = run("cluster score --from", &json!({"kind": kind, "items": items}));
        assert_eq!(
            (found, error.contains("no NodeIncident")),
            (code, code == 1),
            "{items}: {error}"
        );
    }
}

#[test]
fn check_config_warns_of_a_missing_or_broken_roster() {
    let valid = file::entry("n1", &PublicKey([1; 32])).replace("ADDRESS", "192.0.2.1");
    for role in ["agent", "steward"] {
        for (flags, text, warns) in [
            ("--roster", "[[", true),
            ("--roster=gone --config", "", true),
            ("--roster", &valid, false),
        ] {
            let (code, _, warning) = run(&format!("check-config {role} --node-name=n1 {flags}"), text);
            assert_eq!(
                (code, warning.starts_with("warning: roster ")),
                (0, warns),
                "{text}: {warning}"
            );
        }
    }
}

const BOOT: &str = "[    0.000000] Linux version 6.8.0\r\n";
const PANIC: &str = "[   90.100000] Kernel panic - not syncing: Attempted to kill init!\r\n";

#[test]
fn panic_is_found_in_the_console_log_of_a_cloud() {
    // It is longer than the part of a line that is searched.
    let log = BOOT.repeat(2_000) + PANIC;
    for saved in [
        json!(log),
        json!(log.replace(" - ", " \u{2013} ")),
        json!({"InstanceId": "i-0", "Output": log, "Timestamp": "0"}),
        json!({"contents": log, "next": "7"}),
    ] {
        for text in [format!("{saved}"), format!("{saved:#}")] {
            let (code, problems, summary) = run("diagnose --log", &text);
            assert!(
                code == 0 && summary.ends_with("of the kernel: 2001, problems: 1\n"),
                "{summary}"
            );
            assert_has(&problems, "KernelOops");
        }
    }
}

#[test]
fn log_whose_lines_are_not_understood_is_never_clean() {
    let log = [BOOT, PANIC].concat();
    let quoted = json!(log).to_string();
    for text in [
        format!("Output: {quoted}"),
        format!("b'{}'", quoted.trim_matches('"')),
        quoted.trim_end_matches('"').to_owned(),
        json!({"log": log}).to_string(),
        log.replace("\r\n", " "),
        log.replace("\r\n", "<br>"),
        (BOOT.repeat(3_000) + PANIC).replace("\r\n", " "),
    ] {
        let (code, _, error) = run("diagnose --log", &text);
        assert!(
            code == 1 && error.contains("line 1 was not understood"),
            "{text:.200}: {error}"
        );
    }
    let interleaved = format!("[    1.000000] cloud-init[7]: a\\nb{BOOT}");
    assert_eq!(run("diagnose --log", &interleaved).0, 0);
}

const LINK_DOWN: &str = "r8169 0000:02:00.0 eth0: Link is Down";

#[test]
fn weak_power_and_a_flapping_link_are_events() {
    let found = |log: &str| run("diagnose --log", log).1;
    assert_has(
        &found("[ 5.000000] hwmon hwmon1: Undervoltage detected!"),
        r#""HardwareError","object":"host","severity":"event""#,
    );
    let boot = |losses| BOOT.to_owned() + &format!("[ 5.000000] {LINK_DOWN}\n").repeat(losses);
    assert_eq!(found(&boot(4).repeat(3)), "");
    let flapping = found(&boot(20));
    assert_has(
        &flapping,
        r#""LinkFlapping","object":"eth0","severity":"event","line":6"#,
    );
    assert_eq!(flapping.lines().count(), 1);
}

#[test]
fn agent_reports_five_losses_of_a_link_that_are_close_together() {
    for (losses, gap_s, events) in [(4, 1, 0), (5, 599, 1), (9, 600, 0)] {
        let mut problems = Problems::default();
        for loss in 0..losses {
            problems.handle_happened(
                &meaning(LINK_DOWN).event.unwrap(),
                Instant(0) + Duration::from_secs(loss * gap_s),
            );
        }
        assert_eq!((problems.take_new_problems().len(), problems.bits()), (events, 0));
    }
}

/// A pod as `kubectl get -o yaml` prints it.
const POD: &str = "apiVersion: v1\nkind: Pod\nmetadata:\n  name: db\n  namespace: shop\n  uid: a\nspec:\n  nodeName: n1\n  \
    volumes:\n  - name: data\n    persistentVolumeClaim:\n      claimName: data\nstatus:\n  phase: Running\n";

const INCIDENT: &str = "kind: NodeIncident\nmetadata:\n  name: n1.1\nnode: n1\nstartedMs: 1\nverdict: Dead\n";

fn items(object: &str) -> String {
    format!("items:\n- {}\n", object.trim_end().replace('\n', "\n  "))
}

/// The exit code, and whether the program has said that the file was cut off.
fn doubts(words: &str, text: &str) -> (i32, bool) {
    let (code, output, errors) = run(words, text);
    (code, (output + &errors).contains("cut off, because"))
}

#[test]
fn list_of_kubectl_is_refused_wherever_it_was_cut_off() {
    for (words, object) in [("plan n1 --from", POD), ("cluster score --from", INCIDENT)] {
        let start = format!("apiVersion: v1\n{}", items(object));
        let whole = format!("{start}kind: List\nmetadata:\n  resourceVersion: \"\"");
        assert_eq!(doubts(words, &whole), (0, false));
        for end in (21..=start.len()).step_by(7).chain([start.len()]) {
            assert_eq!(doubts(words, &start[..end]), (1, true), "{}", &start[..end]);
        }
        assert_eq!(doubts(words, &(start + &whole)), (1, true));
    }
}

#[test]
fn other_file_that_may_be_cut_off_gets_a_warning() {
    let dump =
        r#"{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db"}, "spec": {"nodeName": "n1"}}"#;
    for text in [
        POD.split("  volumes").next().unwrap(),
        POD.trim_end_matches("ning\n"),
        &format!("{dump}\n==== START logs for container a of pod shop/db ====\nready\n"),
    ] {
        for words in ["plan n1 --from", "plan n1 --output=json --from"] {
            assert_eq!(doubts(words, text), (0, true), "{text}");
        }
    }
    for words in ["cluster explain n1 --from", "cluster score --from"] {
        assert_eq!(
            doubts(words, INCIDENT.trim_end_matches("verdict: Dead\n").trim_end()),
            (0, true)
        );
    }
}

#[test]
fn whole_file_of_any_writer_gets_no_warning() {
    let by_hand = POD
        .replace("  uid: a\n", "")
        .replace("status:\n  phase: Running\n", "");
    let kyaml = "{\n  apiVersion: \"v1\",\n  kind: \"Pod\",\n  metadata: {\n    name: \"db\",\n  },\n  spec: {\n    nodeName: \"n1\",\n  },\n}";
    for text in [
        POD,
        &items(&by_hand),
        &format!("apiVersion: v1\nkind: List\n{}", items(&by_hand)),
        &format!("---\n# Source: shop/templates/db.yaml\n{by_hand}"),
        kyaml,
        &format!("---\n{kyaml}\n"),
    ] {
        assert_eq!(doubts("plan n1 --from", text), (0, false), "{text}");
    }
    assert_eq!(run("plan n1 --from", kyaml.trim_end_matches('}')).0, 1);
}

const OOPS: &str = "BUG: kernel NULL pointer dereference, address: 0000000000000008";
const FAMILIAR: &str = "veth0: entered promiscuous mode";

#[test]
fn problem_is_found_in_the_export_of_a_collector_unless_a_process_wrote_it() {
    for form in [
        r#"2026-07-28T03:14:03Z {facility="WRITER", host="n1"}   TEXT"#,
        r#"2026-07-28T05:14:03+02:00 {} {"facility":"WRITER","msg":"TEXT"}"#,
        r#"[0] kmsg: [1785208443, {"facility"=>"WRITER", "sequence"=>7, "msg"=>"TEXT"}]"#,
        r#"[12] host.n1: [[1785208443.120934, {}], {"_TRANSPORT"=>"WRITER", "MESSAGE"=>"TEXT"}]"#,
        r#"time=2026-07-28T03:14:03Z facility=WRITER msg="TEXT""#,
        r#"{"_time":"2026-07-28T03:14:03Z","_stream":"{host=\"n1\"}","_msg":"TEXT","facility":"WRITER"}"#,
        r#"{"result":[{"stream":{"host":"n1"},"values":[["1785208443000000000","{\"fac\":\"WRITER\",\"msg\":\"TEXT\"}"]]}]}"#,
        r#"{"logRecords":[{"body":{"stringValue":"Jul 28 03:14:03 n1 WRITER: TEXT"}}]}"#,
        r#"{"version":"1.1","short_message":"TEXT","facility":"WRITER"}"#,
        r#"{"result":{"_raw":"Jul 28 03:14:03 n1 WRITER: TEXT"}}"#,
        r#"[{"Facility":"WRITER","SyslogMessage":"TEXT"}]"#,
    ] {
        for (writer, problems) in [("kernel", 1), ("daemon", 0)] {
            let line = |writer, text| form.replace("WRITER", writer).replace("TEXT", text) + "\n";
            let (code, found, summary) = run(
                "diagnose --log",
                &(line(writer, OOPS) + &line("kernel", FAMILIAR)),
            );
            let expected = format!(
                "lines read: 2, of the kernel: {}, problems: {problems}\n",
                problems + 1
            );
            assert_eq!((code, summary), (0, expected), "{form}");
            assert_eq!(
                found.contains(&format!("\"line\":1,\"message\":\"{OOPS}\"")),
                problems == 1,
                "{form}"
            );
        }
    }
}

#[test]
fn one_familiar_line_does_not_make_an_unknown_format_clean() {
    for (unknown, count, code) in [
        (format!("n1|emerg|{OOPS}\n"), 1, 1),
        (format!("{{\"text\":\"{OOPS}\"}}\n"), 1, 1),
        ("n1|info|all is well\n".to_owned(), 20, 1),
        // `dmesg --notime` prints such lines.
        ("clk: Disabling unused clocks\n".to_owned(), 3, 0),
    ] {
        let (found, _, summary) = run(
            "diagnose --log",
            &format!("{FAMILIAR}\n{}", unknown.repeat(count)),
        );
        assert_eq!((found, summary.contains("jq -r")), (code, code == 1), "{summary}");
        assert_has(&summary, &format!("not understood: {count}, the first is line 2"));
    }
}

#[test]
fn log_that_ends_within_a_line_gets_a_warning() {
    let warns = |log: &str| run("diagnose --log", log).2.contains("may have been cut off");
    assert!(warns(&format!("{BOOT}[   90.100000] Kernel pa")) && !warns(BOOT));
}

#[test]
fn hung_card_and_saved_crash_are_events_and_no_conditions() {
    let stall = "192.0.2.21: kern: warning: [2026-09-02T14:00:11.204171302Z]: macb 1f00100000.ethernet end0: \
        TX stall detected on queue 0 (tail=7 head=9); re-kicking TSTART\n SUBSYSTEM=platform\n";
    let skipped = "[ 1.702113] BERT: [Hardware Error]: Skipped 1 error records\n[ 1.702119] BERT: Total records found: 1\n";
    for (log, problem) in [
        (stall, r#""InterfaceHung","object":"end0""#),
        (skipped, r#""HardwareError","object":"host""#),
    ] {
        let (_, found, summary) = run("diagnose --log", log);
        assert_has(&found, &format!(r#"{problem},"severity":"event""#));
        assert!(summary.ends_with("problems: 1\n"), "{summary}");
    }
}

#[test]
fn cut_off_table_of_mounts_gets_a_warning() {
    let table = "/dev/sda1 / ext4 rw 0 0\n/dev/sdb1 /var/lib/kubelet ext4 rw 0 0\n";
    for (text, is_cut) in [(table, false), (&table[..table.len() - 20], true)] {
        let (_, _, errors) = run("diagnose --log=/dev/null --mounts", text);
        assert_eq!(
            errors.contains("the table may have been cut off"),
            is_cut,
            "{errors}"
        );
    }
}

#[test]
fn each_default_rule_of_node_problem_detector_has_a_counterpart() {
    for (message, reason) in [
        (
            "Out of memory: Killed process 7 (java) total-vm:9kB, anon-rss:8kB, file-rss:0kB",
            "OutOfMemory",
        ),
        (
            "Memory cgroup out of memory: Killed process 7 (java) total-vm:9kB, anon-rss:8kB, file-rss:0kB",
            "PodOutOfMemory",
        ),
        (
            "INFO: task docker:7 blocked for more than 120 seconds.",
            "TaskHung",
        ),
        (
            "unregister_netdevice: waiting for lo to become free. Usage count = 1",
            "UnregisterNetDevice",
        ),
        (
            "BUG: unable to handle kernel NULL pointer dereference at 0000000000000008",
            "KernelOops",
        ),
        ("divide error: 0000 [#1] SMP", "KernelOops"),
        (
            "EXT4-fs error (device sda1): ext4_lookup:1701: inode #2: bad entry",
            "FilesystemError",
        ),
        (
            "EXT4-fs warning (device sda1): ext4_dx_add_entry:2461: Directory index full!",
            "Ext4Warning",
        ),
        (
            "Buffer I/O error on dev sda1, logical block 0, async page read",
            "DiskError",
        ),
        (
            "XFS (sda1): Log I/O Error Detected. Shutting down filesystem",
            "FilesystemReadOnly",
        ),
        ("EDAC MC0: 1 CE memory read error on DIMM#0", "HardwareError"),
        ("{1}[Hardware Error]: event severity: corrected", "HardwareError"),
        ("{1}[Hardware Error]: event severity: fatal", "HardwareError"),
        (
            "EXT4-fs (sda1): Remounting filesystem read-only",
            "FilesystemReadOnly",
        ),
        ("Remounting filesystem read-only", "FilesystemError"),
    ] {
        let found = run("diagnose --log", &format!("[ 5.000000] {message}\n")).1;
        assert_has(&found, &format!("\"reason\":\"{reason}\""));
    }
}

#[test]
fn device_that_stays_in_use_is_one_problem() {
    let line = "[ 5.000000] unregister_netdevice: waiting for veth7 to become free. Usage count = 1\n";
    let found = run("diagnose --log", &line.repeat(200)).1;
    assert_has(&found, r#""object":"veth7","severity":"event","line":1"#);
    assert_eq!(found.lines().count(), 1);
}

#[test]
fn journal_is_read_from_a_batch_of_opentelemetry_of_any_size() {
    let record = |transport: &str, text: &str| {
        let pair = |key: &str, text: &str| json!({"key": key, "value": {"stringValue": text}});
        let values = [
            pair("SYSLOG_IDENTIFIER", "kernel"),
            pair("MESSAGE", text),
            pair("_TRANSPORT", transport),
        ];
        json!({"timeUnixNano": "1", "body": {"kvlistValue": {"values": values}}, "traceId": ""})
    };
    for healthy in [0, 1_000] {
        let mut records = vec![record("kernel", FAMILIAR); healthy];
        records.extend([
            record("stdout", OOPS),
            record("stdout", r#""body":{}"#),
            record("kernel", OOPS),
        ]);
        let batch =
            json!({"resourceLogs": [{"resource": {}, "scopeLogs": [{"logRecords": records}]}]}).to_string();
        let (code, found, summary) = run("diagnose --log", &format!("{batch}\n"));
        let expected = format!(
            "lines read: {}, of the kernel: {}, problems: 1\n",
            healthy + 3,
            healthy + 1
        );
        assert_eq!((code, summary), (0, expected));
        assert_has(&found, OOPS);
        let (cut, _) = batch.rsplit_once("traceId").unwrap();
        assert_has(&run("diagnose --log", cut).2, "may have been cut off");
    }
}
