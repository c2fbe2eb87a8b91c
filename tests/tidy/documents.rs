//! What documents name must exist, and figures that stand twice must be the same.

use crate::PRODUCT;
use crate::source::{read, root, sources};
use std::path::Path;

const DOCUMENTS: [&str; 14] = [
    "README.md",
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "CHANGELOG.md",
    "docs/benchmarks.md",
    "docs/data-directory.md",
    "docs/envelope.md",
    "docs/etcd-tests.md",
    "docs/internals/membership.md",
    "docs/operations.md",
    "docs/performance.md",
    "docs/releasing.md",
    "docs/security.md",
    "packaging/chart/README.md",
];

/// Expands braces: `a/{b,c}.rs` stands for two paths.
fn expanded(path: &str) -> Vec<String> {
    match path.split_once('{').and_then(|(before, rest)| rest.split_once('}').map(|(all, after)| (before, all, after))) {
        Some((before, all, after)) => all.split(',').flat_map(|each| expanded(&format!("{before}{each}{after}"))).collect(),
        None => vec![path.to_owned()],
    }
}

#[test]
fn documents_name_files_that_exist() {
    let mut gone = Vec::new();
    for document in DOCUMENTS {
        for quoted in read(document).split('`').skip(1).step_by(2) {
            let is_path = ["src/", "storage/", "network/", "tests/", "scripts/", "tools/", "proto/", "docs/"]
                .iter()
                .any(|start| quoted.starts_with(start));
            if is_path && !quoted.contains([' ', '*', '\n']) {
                let missing = expanded(quoted).into_iter().filter(|path| !root().join(path).exists() && !path.starts_with("tools/bin"));
                gone.extend(missing.map(|path| format!("{document}: {path}")));
            }
        }
    }
    assert_eq!(gone, Vec::<String>::new());
}

#[test]
fn links_lead_somewhere() {
    let mut broken = Vec::new();
    for document in DOCUMENTS {
        let page = read(document);
        let named = page.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: "));
        let direct = page.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let targets = direct.chain(named.map(|(_, target)| target)).filter(|target| !target.contains("://"));
        broken.extend(targets.filter(|target| !is_there(document, target)).map(|target| format!("{document}: {target}")));
        let names = page.split("][").skip(1).filter_map(|rest| rest.split(']').next());
        broken.extend(names.filter(|name| !page.contains(&format!("\n[{name}]: "))).map(|name| format!("{document}: [{name}]")));
    }
    assert_eq!(broken, Vec::<String>::new());
}

/// Whether a link from this document leads to a file, and to a heading in it if it names one.
fn is_there(document: &str, target: &str) -> bool {
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let from = root().join(document);
    let path = if path.is_empty() { from } else { from.with_file_name(path) };
    path.exists() && (anchor.is_empty() || headings(&path).iter().any(|heading| heading == anchor))
}

/// Returns the headings of a page as links name them.
fn headings(path: &Path) -> Vec<String> {
    let of_link = |letter: char| match letter {
        ' ' => Some('-'),
        _ => (letter.is_alphanumeric() || "-_".contains(letter)).then_some(letter),
    };
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let headings = text.lines().filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    headings.map(|heading| heading.to_lowercase().chars().filter_map(of_link).collect()).collect()
}

#[test]
fn the_words_that_lead_to_help_are_those_of_the_log() {
    // Long sentences stand on several lines of the source.
    let all: String =
        PRODUCT.iter().flat_map(|root| sources(root)).map(|(_, text)| text.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    let all = all.replace("\\ ", "");
    let page = read("docs/operations.md");
    let rows = section(&page, "What the log says").lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
    let words: Vec<&str> = rows.flat_map(|row| row.trim_end_matches('`').split("`, `")).collect();
    assert!(words.len() > 10, "{words:?}");
    assert_eq!(words.into_iter().filter(|word| !all.contains(word)).collect::<Vec<_>>(), Vec::<&str>::new());
}

fn section<'a>(page: &'a str, title: &str) -> &'a str {
    let (_, text) = page.split_once(&format!("## {title}\n")).unwrap_or_else(|| panic!("no section {title}"));
    text.split("\n## ").next().expect("its text")
}

#[test]
fn alerts_read_metrics_that_exist_and_say_what_to_do() {
    let (rules, operations) = (read("docs/alerts.yml"), read("docs/operations.md"));
    let metrics: String = sources("src/metrics").into_iter().map(|(_, text)| text).collect();
    let words = rules.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    let families = words.filter(|word| ["etcd_", "grpc_server_", "rusd_"].iter().any(|start| word.starts_with(start)));
    let unknown = families.filter(|family| !metrics.contains(&format!("\"{}\"", family.trim_end_matches("_bucket"))));
    assert_eq!(unknown.collect::<Vec<_>>(), Vec::<&str>::new());
    let alerts = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    assert_eq!(alerts.filter(|alert| !operations.contains(&format!("`{alert}`"))).collect::<Vec<_>>(), Vec::<&str>::new());
}

#[test]
fn metrics_that_only_rusd_has_are_explained() {
    let page = read("docs/operations.md");
    let table = section(&page, "Metrics that etcd hasn't");
    let metrics: String = sources("src/metrics").into_iter().map(|(_, text)| text).collect();
    let ours: Vec<&str> = metrics.split('"').filter(|text| text.starts_with("rusd_") && !text.contains(' ')).collect();
    assert!(ours.len() > 10, "{ours:?}");
    assert_eq!(ours.into_iter().filter(|name| !table.contains(&format!("`{name}`"))).collect::<Vec<_>>(), Vec::<&str>::new());
}

#[test]
fn the_readme_repeats_figures_of_the_benchmarks() {
    let (readme, page) = (read("README.md"), read("docs/benchmarks.md"));
    let rows = section(&readme, "Speed").lines().filter(|line| line.starts_with("| ")).skip(1);
    let figures: Vec<&str> = rows.flat_map(|row| row.split(" | ").skip(1)).filter_map(|cell| cell.split(' ').next()).collect();
    assert_eq!(figures.len(), 6, "{figures:?}");
    assert_eq!(figures.into_iter().filter(|figure| !page.contains(&format!("| {figure} |"))).collect::<Vec<_>>(), Vec::<&str>::new());
}
