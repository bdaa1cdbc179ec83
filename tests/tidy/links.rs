//! Checks that the links, anchors, source paths and linked items in all Markdown files exist.

use pulldown_cmark::{CodeBlockKind, Event, LinkType, Options, Parser, Tag, TagEnd};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// A code span with one of these prefixes is a path relative to the repository root.
const SOURCE_DIRS: [&str; 10] = [
    "src/",
    "sim/",
    "tests/",
    "docs/",
    "proto/",
    "fuzz/",
    "benches/",
    "examples/",
    "packaging/",
    "xtask/",
];

/// Markdown pages by their canonical path.
type Pages = BTreeMap<PathBuf, Page>;

/// All pages of the repository, parsed once for all tests.
static PAGES: LazyLock<Pages> = LazyLock::new(|| read_pages(root()));

/// The parts of a Markdown page that the tests check.
#[derive(Default)]
struct Page {
    /// The destinations of links and images.
    links: Vec<String>,
    /// The text and destination of each link whose text is a single code span.
    code_links: Vec<(String, String)>,
    /// The anchors of the headings.
    anchors: Vec<String>,
    code_spans: Vec<String>,
    rust_blocks: Vec<String>,
}

impl Page {
    fn parse(markdown: &str) -> Page {
        let events = Vec::from_iter(Parser::new_ext(markdown, Options::ENABLE_TABLES));

        let mut page = Page::default();
        for (index, event) in events.iter().enumerate() {
            let rest = &events[index + 1..];
            match event {
                Event::Start(Tag::Link { link_type: LinkType::Email, .. }) => {}
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.to_string());
                    if let [Event::Code(code), Event::End(TagEnd::Link), ..] = rest {
                        page.code_links.push((code.to_string(), dest_url.to_string()));
                    }
                }
                Event::Start(heading @ Tag::Heading { .. }) => {
                    page.anchors.push(anchor(&text_until(heading.to_end(), rest)));
                }
                Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(info))) if &**info == "rust" => {
                    page.rust_blocks.push(text_until(TagEnd::CodeBlock, rest));
                }
                Event::Code(code) => page.code_spans.push(code.to_string()),
                _ => {}
            }
        }
        page
    }
}

/// The text before `end`, without markup.
fn text_until(end: TagEnd, events: &[Event<'_>]) -> String {
    let mut text = String::new();
    for event in events.iter().take_while(|event| **event != Event::End(end)) {
        if let Event::Text(part) | Event::Code(part) = event {
            text += part;
        }
    }
    text
}

/// The anchor that GitHub gives to a heading.
fn anchor(title: &str) -> String {
    let words = title.to_lowercase().replace(' ', "-");
    words.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read_pages(dir: &Path) -> Pages {
    let mut pages = Pages::new();
    for path in files(dir, ".md") {
        let page = Page::parse(&fs::read_to_string(&path).unwrap());
        pages.insert(path.canonicalize().unwrap(), page);
    }
    pages
}

/// The page at `path`, which is relative to the repository root.
fn page_at(path: &str) -> &'static Page {
    &PAGES[&root().join(path).canonicalize().unwrap()]
}

/// Lists files under `dir` with the suffix `end`, skipping build output and hidden directories.
fn files(dir: &Path, end: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy();
        if name.ends_with(end) {
            found.push(path);
        } else if path.is_dir() && name != "target" && !name.starts_with('.') {
            found.extend(files(&path, end));
        }
    }
    found
}

/// The relative links on the page at `path` that point to a missing file or heading.
fn broken_links<'a>(pages: &'a Pages, path: &Path) -> Vec<&'a String> {
    let relative = pages[path].links.iter().filter(|link| !link.contains("://"));
    relative.filter(|link| !resolves(pages, path, link)).collect()
}

fn resolves(pages: &Pages, path: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { path.to_path_buf() } else { path.with_file_name(file) };
    let Ok(target) = target.canonicalize() else { return false };

    fragment.is_empty()
        || pages.get(&target).is_some_and(|page| page.anchors.iter().any(|name| name == fragment))
}

/// Whether `source` defines the last segment of `path`, such as `Log::push`, and names the others.
fn defines(source: &str, path: &str) -> bool {
    let code = source.lines().filter(|line| !line.trim_start().starts_with("//"));
    let words: Vec<&str> =
        code.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_')).collect();
    let (parents, name) = path.rsplit_once("::").unwrap_or(("", path));

    let keywords = ["fn", "struct", "enum", "trait", "type", "const"];
    words.windows(2).any(|pair| keywords.contains(&pair[0]) && pair[1] == name)
        && parents.split_terminator("::").all(|parent| words.contains(&parent))
}

/// Fails with everything that `find_broken` returns for any page.
fn check(find_broken: impl Fn(&Path, &'static Page) -> Vec<&'static String>) {
    assert!(!page_at("README.md").links.is_empty());

    let mut broken = Vec::new();
    for (path, page) in PAGES.iter() {
        for name in find_broken(path, page) {
            broken.push(format!("{}: {name} does not exist", path.display()));
        }
    }
    assert!(broken.is_empty(), "\n{}", broken.join("\n"));
}

#[test]
fn relative_links_and_their_anchors_exist() {
    check(|path, _| broken_links(&PAGES, path));
}

#[test]
fn broken_links_and_anchors_are_found_outside_code() {
    let index = "# Index
[file](other.md) [anchor](other.md#the---flag-option) [own](#index) [web](https://example.org/a)
[file](missing.md) [anchor](other.md#missing) [comment](other.md#comment) ![image](missing.png)

| Table |
|---|
| [reference][label] |

[label]: reference.md

`[span](span.md)`

~~~
[fenced](fenced.md)
~~~

    [indented](indented.md)
";
    let dir = harness::scratch_dir("links").unwrap().canonicalize().unwrap();
    fs::write(dir.join("index.md"), index).unwrap();
    fs::write(dir.join("other.md"), "## The `--flag` *option*\n```\n# comment\n```\n").unwrap();

    assert_eq!(
        broken_links(&read_pages(&dir), &dir.join("index.md")),
        ["missing.md", "other.md#missing", "other.md#comment", "missing.png", "reference.md"]
    );
    fs::remove_dir_all(dir).unwrap();
}

/// If the text of a link to a Rust file is an identifier in backticks, that file must define it.
#[test]
fn linked_items_exist() {
    assert!(!page_at("ARCHITECTURE.md").code_links.is_empty());

    check(|path, page| {
        let mut missing = Vec::new();
        for (item, file) in &page.code_links {
            let is_item = item.chars().all(|c| c.is_alphanumeric() || "_:".contains(c));
            if is_item && file.ends_with(".rs") {
                let source = fs::read_to_string(path.with_file_name(file)).unwrap_or_default();
                if !defines(&source, item) {
                    missing.push(item);
                }
            }
        }
        missing
    });
}

#[test]
fn the_manual_lists_every_page() {
    let docs = root().join("docs");
    let listed = &page_at("docs/SUMMARY.md").links;

    for path in files(&docs, ".md") {
        let name = path.strip_prefix(&docs).unwrap().display().to_string();
        assert!(name == "SUMMARY.md" || listed.contains(&name), "add {name} to docs/SUMMARY.md");
    }
}

/// Errors, findings and alerts refer operators to pages of the manual.
#[test]
fn pages_referenced_by_programs_exist() {
    let sources = [files(&root().join("src"), ".rs"), files(&root().join("packaging"), ".yaml")];
    for source in sources.concat() {
        let text = fs::read_to_string(&source).unwrap();
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/.-_".contains(c));
        let words = words.map(|word| word.trim_end_matches('.'));

        for page in words.filter(|word| word.starts_with("docs/") && word.ends_with(".md")) {
            assert!(root().join(page).exists(), "{}: {page} does not exist", source.display());
        }
    }
}

#[test]
fn source_paths_in_code_spans_exist() {
    assert!(!page_at("ARCHITECTURE.md").code_spans.is_empty());

    check(|_, page| {
        let spans = page.code_spans.iter();
        let paths = spans.filter(|span| SOURCE_DIRS.iter().any(|dir| span.starts_with(dir)));
        let is_pattern = |path: &str| path.contains(['*', '{', '<', ' ']);
        paths.filter(|path| !is_pattern(path) && !root().join(path).exists()).collect()
    });
}

#[test]
fn documented_scenarios_match_their_source() {
    let sources = files(&root().join("tests/scenarios/src"), ".rs");
    let source: String = sources.iter().map(|path| fs::read_to_string(path).unwrap()).collect();

    let blocks = page_at("docs/tutorials/scenarios.md").rust_blocks.iter();
    let examples = Vec::from_iter(blocks.filter(|code| code.contains("Scenario::new")));

    assert!(!examples.is_empty(), "the tutorial shows no scenario");
    for example in examples {
        assert!(source.contains(example), "the tutorial differs from the source:\n{example}");
    }
}
