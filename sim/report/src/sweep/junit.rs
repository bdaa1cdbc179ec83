//! Formats a report as JUnit XML, which CI systems display. Each seed is a test case.

use super::report::Report;
use detcd_env::OutputKind;
use detcd_env::escape::printable_lines;
use quick_xml::Writer;
use quick_xml::events::{BytesDecl, BytesText, Event};
use std::io;
use std::time::Duration;

const SUITE: &str = "detcd-sim";

/// Lets the XML replace an earlier one, but no other file.
pub const JUNIT_FILE: OutputKind = OutputKind {
    name: "a JUnit report",
    recognizes: |_, head| memchr::memmem::find(head, b"<testsuite").is_some(),
};

type XmlWriter = Writer<Vec<u8>>;

impl Report {
    /// The JUnit XML document. An incomplete sweep gets an additional test case with an error.
    pub fn to_junit(&self) -> String {
        let mut writer = Writer::new_with_indent(Vec::new(), ' ', 2);
        write_suite(&mut writer, self).expect("writing to a Vec cannot fail");
        String::from_utf8(writer.into_inner()).expect("all parts are strings") + "\n"
    }
}

fn write_suite(writer: &mut XmlWriter, report: &Report) -> io::Result<()> {
    let missing = report.missing();
    let errors = usize::from(missing.is_some());

    writer.write_event(Event::Decl(BytesDecl::new("1.0", Some("UTF-8"), None)))?;
    let suite = writer.create_element("testsuite").with_attributes([
        ("name", xml_text(&format!("{SUITE}, {}", report.origin)).as_str()),
        ("tests", &(report.seeds.len() + errors).to_string()),
        ("failures", &report.failures.len().to_string()),
        ("errors", &errors.to_string()),
        ("time", &seconds(report.took)),
    ]);
    suite.write_inner_content(|writer| {
        for (seed, result) in &report.seeds {
            write_seed(writer, report, *seed, result.took)?;
        }
        if let Some(missing) = &missing {
            let case = writer.create_element("testcase");
            let case = case.with_attributes([("classname", SUITE), ("name", "all seeds ran")]);
            case.write_inner_content(|writer| {
                let error = writer.create_element("error");
                error.with_attribute(("message", missing.as_str())).write_empty().map(drop)
            })?;
        }
        Ok(())
    })?;
    Ok(())
}

fn write_seed(
    writer: &mut XmlWriter,
    report: &Report,
    seed: u64,
    took: Duration,
) -> io::Result<()> {
    let case = writer.create_element("testcase").with_attributes([
        ("classname", SUITE),
        ("name", &format!("seed {seed}")),
        ("time", &seconds(took)),
    ]);
    let Some(violation) = report.failures.get(&seed) else { return case.write_empty().map(drop) };

    let text = format!("{violation}\nreproduce: {}", report.origin.replay_command(seed));
    case.write_inner_content(|writer| {
        let failure = writer.create_element("failure").with_attributes([
            ("type", format!("{:?}", violation.guarantee).as_str()),
            ("message", &xml_text(&violation.to_string())),
        ]);
        failure.write_text_content(BytesText::new(&xml_text(&text))).map(drop)
    })?;
    Ok(())
}

/// Spells out the characters that XML 1.0 forbids even as character references.
fn xml_text(text: &str) -> String {
    printable_lines(text).replace('\u{fffe}', "\\ufffe").replace('\u{ffff}', "\\uffff")
}

fn seconds(time: Duration) -> String {
    format!("{:.3}", time.as_secs_f64())
}
