//! Draws the timeline as a single HTML page with its style, script and data.

use crate::timeline::Timeline;
use detcd_env::OutputKind;
use std::path::Path;

const FRAME: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
/// The script files, in dependency order.
const SCRIPT: [&str; 5] = [
    include_str!("page_data.js"),
    include_str!("page_draw.js"),
    include_str!("page_messages.js"),
    include_str!("page_service.js"),
    include_str!("page_input.js"),
];

/// An element that tells a timeline page from other HTML files.
const MARKER: &[u8] = br#"<p id="verdict" role="status">"#;

/// A file with the output of [`page`].
pub const PAGE_FILE: OutputKind = OutputKind { name: "a timeline page", recognizes: is_page };

fn is_page(_: &Path, head: &[u8]) -> bool {
    head.starts_with(b"<!DOCTYPE html>") && head.windows(MARKER.len()).any(|part| part == MARKER)
}

/// Renders the timeline as HTML.
pub fn page(timeline: &Timeline) -> String {
    draw(timeline, &SCRIPT.concat())
}

/// Like [`page`], but each second it loads `data` from its own server: a JSON object with a new
/// `timeline`, and the `panel` that `page_live.js` shows above it.
pub fn live_page(timeline: &Timeline) -> String {
    draw(timeline, &(SCRIPT.concat() + include_str!("page_live.js")))
}

fn draw(timeline: &Timeline, script: &str) -> String {
    let data = serde_json::to_string(timeline).expect("timeline should serialize to JSON");
    // Escape `<` so that the data cannot close the enclosing HTML element.
    let data = data.replace('<', "\\u003c");
    // Member names in the title must not be interpreted as placeholders either.
    let title = timeline.title.replace('&', "&amp;").replace('<', "&lt;").replace('{', "&#123;");
    FRAME
        .replace("{{title}}", &title)
        .replace("{{style}}", STYLE)
        .replace("{{script}}", script)
        .replace("{{data}}", &data)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builder::build_timeline;
    use crate::record::Record;

    #[test]
    fn a_name_can_neither_add_markup_nor_fill_a_placeholder() {
        let title = "{{data}}<img onerror=x>".to_string();
        let page = page(&build_timeline(&Record { title, ..Record::default() }));
        assert!(!page.contains("<img"));
        assert_eq!(page.matches(r#""leaderships":"#).count(), 1);
    }

    #[test]
    fn page_is_self_contained() {
        let title = "</script><b>&".to_string();
        let page = live_page(&build_timeline(&Record { title, end: 5, ..Record::default() }));
        assert!(!page.contains("{{"), "a part of the page was not filled in");
        for outside in ["http://", "https://", "src=", "@import", "url("] {
            assert!(!page.contains(outside), "the page asks for {outside}");
        }
        assert_eq!(page.matches("</script>").count(), 2, "the data ended its element");
    }

    #[test]
    fn lane_colors_are_distinct_in_both_themes() {
        let palettes: Vec<&str> = STYLE.split("--leader:").skip(1).collect();
        assert_eq!(palettes.len(), 2);

        for palette in palettes {
            let (palette, _) = palette.split_once('}').unwrap();
            let colors: Vec<[u8; 4]> = palette
                .split('#')
                .skip(1)
                .map(|hex| u32::from_str_radix(&hex[..6], 16).unwrap().to_be_bytes())
                .collect();

            for (position, color) in colors.iter().enumerate() {
                for other in &colors[..position] {
                    let differs = color.iter().zip(other).any(|(a, b)| a.abs_diff(*b) >= 40);
                    assert!(differs, "{color:02x?} resembles {other:02x?}");
                }
            }
        }
    }
}
