//! Documentation checks: the paths, links, log phrases and metrics in the docs exist.
//! The tests of `tools/bench` check the README's figures.

use crate::PRODUCT;
use crate::source::{read, root, sources};
use std::path::{Path, PathBuf};

/// Directories with build output or scratch files.
const IGNORED: [&str; 5] = ["target", "dist", "tmp", "bin", "node_modules"];

/// Returns all Markdown pages, as paths from the repository root.
fn documents() -> Vec<String> {
    let mut found = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(directory) = pending.pop() {
        for entry in std::fs::read_dir(root().join(&directory)).expect("a readable directory") {
            let entry = entry.expect("a directory entry");
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = directory.join(&name);
            if name.starts_with('.') || IGNORED.contains(&name.as_str()) {
                continue;
            }
            // `file_type` does not follow symbolic links.
            if entry.file_type().expect("a file type").is_dir() {
                pending.push(path);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                found.push(path.display().to_string());
            }
        }
    }
    assert!(found.len() > 20, "{found:?}");
    found.sort();
    found
}

/// Expands braces: `a/{b,c}.rs` stands for two paths.
fn expanded(path: &str) -> Vec<String> {
    match path
        .split_once('{')
        .and_then(|(before, rest)| rest.split_once('}').map(|(all, after)| (before, all, after)))
    {
        Some((before, all, after)) => {
            all.split(',').flat_map(|each| expanded(&format!("{before}{each}{after}"))).collect()
        }
        None => vec![path.to_owned()],
    }
}

#[test]
fn documents_name_files_that_exist() {
    let mut gone = Vec::new();
    for document in documents() {
        for quoted in read(&document).split('`').skip(1).step_by(2) {
            let is_path = [
                "src/",
                "crates/",
                "examples/",
                "storage/",
                "network/",
                "tests/",
                "scripts/",
                "tools/",
                "proto/",
                "docs/",
            ]
            .iter()
            .any(|start| quoted.starts_with(start));
            if is_path && !quoted.contains([' ', '*', '\n']) {
                let missing = expanded(quoted)
                    .into_iter()
                    .filter(|path| !root().join(path).exists() && !path.starts_with("tools/bin"));
                gone.extend(missing.map(|path| format!("{document}: {path}")));
            }
        }
    }
    assert_eq!(gone, Vec::<String>::new());
}

#[test]
fn links_resolve() {
    let mut broken = Vec::new();
    for document in documents() {
        let page = read(&document);
        let named = page.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: "));
        let direct = page.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let targets =
            direct.chain(named.map(|(_, target)| target)).filter(|target| !target.contains("://"));
        broken.extend(
            targets
                .filter(|target| !resolves(&document, target))
                .map(|target| format!("{document}: {target}")),
        );
        let names = page.split("][").skip(1).filter_map(|rest| rest.split(']').next());
        broken.extend(
            names
                .filter(|name| !page.contains(&format!("\n[{name}]: ")))
                .map(|name| format!("{document}: [{name}]")),
        );
    }
    assert_eq!(broken, Vec::<String>::new());
}

/// Messages, alerts and packaged files send their readers to pages, so those must not move.
#[test]
fn pages_that_the_product_names_exist() {
    let shipped =
        ["docs/alerts.yml", "packaging/chart/values.yaml", "packaging/kubeadm/cluster.yaml"];
    let files = PRODUCT
        .iter()
        .flat_map(|root| sources(root))
        .chain(shipped.map(|path| (path.to_owned(), read(path))));
    let mut gone = Vec::new();
    for (path, text) in files {
        let words = text
            .split(|character: char| !character.is_alphanumeric() && !"/-.#".contains(character));
        let pages = words.filter(|word| word.starts_with("docs/") && word.contains(".md"));
        let missing = pages.filter(|page| !resolves("README.md", page.trim_end_matches('.')));
        gone.extend(missing.map(|page| format!("{path}: {page}")));
    }
    assert_eq!(gone, Vec::<String>::new());
}

/// The list that begins "Find the problem" quotes `rusd status`.
#[test]
fn documented_findings_are_in_the_source() {
    let files = ["crates/health/src", "crates/ops/src/status"].into_iter().flat_map(sources);
    let all: String = files.map(|(_, text)| text).collect();
    let page = read("docs/troubleshooting.md");
    let (steps, _) = page.split_once("\n## ").expect("it has sections");
    let quotes: Vec<&str> =
        steps.split("**`").skip(1).filter_map(|rest| rest.split('`').next()).collect();
    assert!(quotes.len() > 10, "{quotes:?}");
    assert_eq!(
        quotes.into_iter().filter(|quote| !all.contains(quote)).collect::<Vec<_>>(),
        Vec::<&str>::new()
    );
}

/// Whether the link's file exists, and its anchor if it has one.
fn resolves(document: &str, target: &str) -> bool {
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let from = root().join(document);
    let path = if path.is_empty() { from } else { from.with_file_name(path) };
    path.exists() && (anchor.is_empty() || headings(&path).iter().any(|heading| heading == anchor))
}

/// Returns the anchors of a page's headings. A `#` in a code block starts a comment, not a heading.
fn headings(path: &Path) -> Vec<String> {
    let anchor_char = |character: char| match character {
        ' ' => Some('-'),
        _ => (character.is_alphanumeric() || "-_".contains(character)).then_some(character),
    };
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let prose = text.split("```").step_by(2).flat_map(str::lines);
    let headings =
        prose.filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    headings
        .map(|heading| heading.to_lowercase().chars().filter_map(anchor_char).collect())
        .collect()
}

#[test]
fn documented_log_phrases_are_in_the_source() {
    // Long messages span several source lines.
    let all: String = PRODUCT
        .iter()
        .flat_map(|root| sources(root))
        .map(|(_, text)| text.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect();
    let all = all.replace("\\ ", "");
    let page = read("docs/troubleshooting.md");
    let rows = section(&page, "What the log says")
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
    let phrases: Vec<&str> = rows.flat_map(|row| row.trim_end_matches('`').split("`, `")).collect();
    assert!(phrases.len() > 10, "{phrases:?}");
    assert_eq!(
        phrases.into_iter().filter(|phrase| !all.contains(phrase)).collect::<Vec<_>>(),
        Vec::<&str>::new()
    );
}

fn section<'a>(page: &'a str, title: &str) -> &'a str {
    let (_, text) =
        page.split_once(&format!("## {title}\n")).unwrap_or_else(|| panic!("no section {title}"));
    text.split("\n## ").next().expect("its text")
}

#[test]
fn alerts_use_existing_metrics_and_are_documented() {
    let (rules, page) = (read("docs/alerts.yml"), read("docs/monitoring.md"));
    let table = section(&page, "Alerts");
    let mut metrics: String =
        sources("crates/frontend/src/metrics").into_iter().map(|(_, text)| text).collect();
    // `rusd copy` writes its page as one text.
    for line in read("crates/ops/src/copy/metrics.rs").split("# TYPE ").skip(1) {
        metrics += &format!("{:?}", line.split(' ').next().expect("a name"));
    }
    let words = rules.split(|character: char| !character.is_alphanumeric() && character != '_');
    let families = words.filter(|word| {
        ["etcd_", "grpc_server_", "rusd_"].iter().any(|start| word.starts_with(start))
    });
    let unknown = families
        .filter(|family| !metrics.contains(&format!("\"{}\"", family.trim_end_matches("_bucket"))));
    assert_eq!(unknown.collect::<Vec<_>>(), Vec::<&str>::new());
    let alerts = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    assert_eq!(
        alerts.filter(|alert| !table.contains(&format!("`{alert}`"))).collect::<Vec<_>>(),
        Vec::<&str>::new()
    );
}

#[test]
fn metrics_that_etcd_lacks_are_documented() {
    let page = read("docs/monitoring.md");
    let table = section(&page, "Metrics that etcd lacks");
    let metrics: String =
        sources("crates/frontend/src/metrics").into_iter().map(|(_, text)| text).collect();
    let ours: Vec<&str> = metrics
        .split('"')
        .filter(|text| text.starts_with("rusd_") && !text.contains(' '))
        .collect();
    assert!(ours.len() > 10, "{ours:?}");
    assert_eq!(
        ours.into_iter().filter(|name| !table.contains(&format!("`{name}`"))).collect::<Vec<_>>(),
        Vec::<&str>::new()
    );
}
