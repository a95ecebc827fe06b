//! Reads the code blocks of docs/runbook.md.

use std::fs;

/// Returns each block in `language` without its indentation, and the heading above it.
pub(super) fn blocks(language: &str) -> Vec<(String, String)> {
    let page =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/runbook.md")).unwrap();
    let mut lines = page.lines().map(str::trim);
    let mut heading = "";
    let mut blocks = Vec::new();

    while let Some(line) = lines.next() {
        if let Some(name) = line.strip_prefix("```") {
            let code: Vec<_> = lines.by_ref().take_while(|line| *line != "```").collect();
            if name == language {
                blocks.push((heading.to_owned(), code.join("\n")));
            }
        } else if line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']);
        }
    }
    blocks
}

/// The blocks of commands, in the order of the page.
#[derive(Clone, Copy)]
pub(super) enum Block {
    RollOut,
    Raise,
    Trim,
    AllowLoss,
    RemoveSetting,
    Restore,
}

impl Block {
    const HEADINGS: [&str; 6] = [
        "Rolling out",
        "Raising the level",
        "Trimming the log",
        "Giving up new data",
        "Giving up new data",
        "After a raise",
    ];

    pub(super) fn text(self) -> String {
        let (headings, mut blocks): (Vec<_>, Vec<_>) = blocks("sh").into_iter().unzip();
        assert_eq!(headings, Self::HEADINGS, "a test must run each block of the page");
        blocks.remove(self as usize)
    }
}

/// Commands that are typed together, on one machine after another.
pub(super) struct Part<'a> {
    pub(super) machines: &'static [usize],
    /// Each command with its comment, which may be empty.
    pub(super) lines: Vec<(&'a str, &'a str)>,
}

/// Splits a block at the comments that name the machines.
pub(super) fn parts(block: &str) -> Vec<Part<'_>> {
    let mut parts = Vec::new();
    for line in block.lines() {
        let (command, comment) = line.split_once("# ").unwrap_or((line, ""));
        if command.is_empty() {
            let machines: &[usize] = match comment {
                "On shop1, then on shop2, then on shop3:" | "On each node:" => &[1, 2, 3],
                "On any one node:" => &[2],
                "On shop1:" => &[1],
                _ => panic!("`{line}` names no machines"),
            };
            parts.push(Part { machines, lines: Vec::new() });
        } else {
            let part = parts.last_mut().expect("a block begins with its machines");
            part.lines.push((command.trim(), comment));
        }
    }
    parts
}
