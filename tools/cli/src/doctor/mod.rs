//! `corewheel doctor`: reports problems with a server, each with the measured value, the reason and
//! a fix.
//!
//! All checks are read-only. Host checks run only if the server is local.

mod bundle;
mod checks;
mod compression;
mod connectors;
mod facts;
mod redaction;
mod regions;

use crate::link::{Link, WaitPolicy};
use crate::{EXIT_FAILED, Output, ToolError, ended, reply, use_color};
use checks::{Finding, Verdict, examine};
use clap::Args;
use client::target::TargetOptions;
use facts::Facts;
use serde::Serialize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};
use wire::Value;

/// Diagnose a server and its host, and suggest fixes.
#[derive(Args)]
#[command(disable_help_flag = true, after_help = EXAMPLES)]
pub struct DoctorOptions {
    #[command(flatten)]
    target: TargetOptions,
    /// Output format
    #[arg(long, short, value_enum, default_value_t = Output::Text)]
    output: Output,
    /// Also write a support bundle with settings, INFO, slow log, latency and host details;
    /// excludes passwords, keys and values
    #[arg(long, value_name = "FILE.tar.gz")]
    bundle: Option<PathBuf>,
}

const EXAMPLES: &str = "Examples:
  corewheel doctor
  corewheel doctor -h cache-1.example --password-file /run/secrets/ops
  corewheel doctor --bundle support.tar.gz

Exit status: 0 no serious findings, 1 serious findings, 2 usage error, 6 connection failed.
All checks are read-only. Also works with Redis and Valkey, with host advice adjusted for them.";

#[derive(Serialize)]
struct Report {
    address: String,
    server: String,
    version: String,
    /// Whether host checks ran in addition to the server checks.
    machine_examined: bool,
    findings: Vec<Finding>,
}

/// Runs `corewheel doctor`.
pub fn run(options: DoctorOptions) -> ExitCode {
    ended(execute(&options))
}

/// Checks a server on this host, given its replies to `INFO everything`, `CONFIG GET *` and
/// `ACL LIST`. Returns the findings, worst first.
pub fn diagnose(info: &Value, config: &Value, users: &Value) -> serde_json::Value {
    let mut findings = examine(&Facts::from_replies(info, config, users, true));
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.verdict));
    serde_json::json!(findings)
}

fn execute(options: &DoctorOptions) -> Result<u8, ToolError> {
    let (endpoint, login) = options.target.resolve()?;
    let mut link = Link::connect(&endpoint, &login, "corewheel-doctor", WaitPolicy::short())?;
    let facts = Facts::gather(&mut link, &endpoint, &login)?;
    let (server, version) = facts.info.server();
    let report = Report {
        address: endpoint.to_string(),
        server,
        version,
        machine_examined: facts.machine.is_some(),
        findings: examine(&facts),
    };
    let json = serde_json::to_string_pretty(&report).expect("plain fields") + "\n";
    if let Some(path) = &options.bundle {
        let now_s = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| since.as_secs());
        bundle::write(path, &files(&mut link, &facts, &report, &json)?, now_s)?;
        eprintln!("wrote {}; review it before sharing", path.display());
    }
    let text = if options.output == Output::Json {
        json
    } else {
        report.text(use_color())
    };
    print!("{text}");
    let is_bad = report
        .findings
        .iter()
        .any(|finding| finding.verdict == Verdict::Bad);
    Ok(if is_bad { EXIT_FAILED } else { 0 })
}

/// Collects the files of a support bundle.
fn files(
    link: &mut Link,
    facts: &Facts,
    report: &Report,
    json: &str,
) -> Result<Vec<(&'static str, String)>, ToolError> {
    // If the server rejects a command, include the error instead.
    let mut ask = |line: &str| match link.ask(line) {
        Err(ToolError::Refused(why)) => Ok(Value::Error(why)),
        answer => answer,
    };
    let latency = [ask("LATENCY LATEST")?, ask("LATENCY HISTOGRAM")?]
        .map(|value| value.to_string())
        .join("\n");
    let advice = ask("LATENCY DOCTOR")?;
    let info = ask("INFO everything")?;
    let machine = facts.machine.as_ref().map_or_else(String::new, |machine| {
        serde_json::to_string_pretty(machine).expect("plain fields") + "\n"
    });
    Ok(vec![
        ("findings.txt", report.text(false)),
        ("findings.json", json.to_owned()),
        (
            "info.txt",
            reply::text(&info).unwrap_or_else(|| info.to_string()),
        ),
        (
            "config.txt",
            facts
                .config
                .iter()
                .map(|(name, value)| format!("{name} {value}\n"))
                .collect(),
        ),
        ("slowlog.txt", redaction::slow_log(&ask("SLOWLOG GET 128")?)),
        (
            "keys.txt",
            redaction::keys(&ask("HOTKEYS COUNT 64")?, &ask("BIGKEYS COUNT 64")?),
        ),
        (
            "latency.txt",
            format!("{latency}\n{}\n", reply::text(&advice).unwrap_or_default()),
        ),
        ("machine.json", machine),
    ])
}

impl Report {
    /// Renders the findings, worst first.
    fn text(&self, colored: bool) -> String {
        let paint = |code: &str, text: &str| {
            if colored {
                format!("\x1b[{code}m{text}\x1b[0m")
            } else {
                text.to_owned()
            }
        };
        let mut text = format!("{} {} at {}\n\n", self.server, self.version, self.address);
        let mut findings: Vec<&Finding> = self.findings.iter().collect();
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.verdict));
        for Finding {
            check,
            verdict,
            measured,
            reason,
            fix,
        } in findings
        {
            let mark = match verdict {
                Verdict::Good => paint("32", "good  "),
                Verdict::Advice => paint("33", "advice"),
                Verdict::Bad => paint("31", "bad   "),
            };
            text += &format!("  {mark}  {check:<16}  {measured}\n");
            if *verdict > Verdict::Good {
                text += &format!("{:28}{reason}\n{:28}{} {fix}\n", "", "", paint("1", "fix:"));
            }
        }
        if !self.machine_examined {
            text +=
                "\n  Host checks were skipped; run doctor on the server's host to include them.\n";
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::Info;

    #[test]
    fn report_lists_worst_first_with_fixes() {
        let facts = Facts {
            info: Info::parse("corewheel_version:1\nio_backend:io_uring\nlog_disk_low:1\n"),
            ..Facts::default()
        };
        let report = Report {
            address: "h:1".to_owned(),
            server: "s".to_owned(),
            version: "1".to_owned(),
            machine_examined: false,
            findings: examine(&facts),
        };
        let expected = "s 1 at h:1

  bad     health            the disk is nearly full
                            This is affecting the server now.
                            fix: free disk space on the data volume
  good    io backend        io_uring

  Host checks were skipped; run doctor on the server's host to include them.
";
        assert_eq!(report.text(false), expected);
    }
}
