//! The script format: blocks of commands, then `----`, then the expected output, then an empty
//! line. A line that begins with `#` is a comment.
//!
//! Indented lines belong to the command above them. If the first lines include `once`, the script
//! only runs as written, because its output shows what a restart changes (what is on disk, or
//! cached in memory).

/// A parsed script.
pub struct Script {
    /// Whether the script only runs as written.
    pub once: bool,
    /// The blocks in order.
    pub blocks: Vec<Block>,
    tail: String,
}

/// Commands and their expected output.
pub struct Block {
    /// Comments and empty lines before it, kept as they are.
    head: String,
    /// The commands.
    pub commands: Commands,
    /// The expected output.
    pub answer: String,
}

/// The commands of a block.
pub struct Commands(Vec<Command>);

/// A command and the lines indented below it, with their depth.
pub struct Command {
    /// The command.
    pub line: String,
    /// The indented lines below it, as (leading spaces, text).
    pub below: Vec<(usize, String)>,
}

impl Commands {
    /// The commands in order.
    pub fn iter(&self) -> impl Iterator<Item = &Command> {
        self.0.iter()
    }

    /// The text of the commands, as in the file.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for command in &self.0 {
            text += &format!("{}\n", command.line);
            command
                .below
                .iter()
                .for_each(|(depth, line)| text += &format!("{}{line}\n", " ".repeat(*depth)));
        }
        text
    }
}

impl Script {
    /// Parses a script.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut script = Self { once: false, blocks: Vec::new(), tail: String::new() };
        let (mut head, mut commands) = (String::new(), Vec::<Command>::new());
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            let blank = line.trim().is_empty()
                || line.starts_with('#')
                || (line == "once" && script.blocks.is_empty());
            script.once |= line == "once";
            if line == "----" {
                let answer: String = lines
                    .by_ref()
                    .take_while(|line| !line.is_empty())
                    .map(|line| format!("{line}\n"))
                    .collect();
                let commands = Commands(std::mem::take(&mut commands));
                script.blocks.push(Block { head: std::mem::take(&mut head), commands, answer });
            } else if blank && commands.is_empty() {
                head += &format!("{line}\n");
            } else if blank {
                return Err(format!("{line:?} stands between commands and their answer"));
            } else if line.starts_with(' ') {
                let below = &mut commands
                    .last_mut()
                    .ok_or_else(|| format!("{line:?} has nothing above it"))?
                    .below;
                below.push((line.len() - line.trim_start().len(), line.trim().to_string()));
            } else {
                commands.push(Command { line: line.to_string(), below: Vec::new() });
            }
        }
        if !commands.is_empty() {
            return Err("the last commands have no answer".into());
        }
        script.tail = head;
        Ok(script)
    }

    /// The text of the script.
    pub fn text(&self) -> String {
        let blocks: Vec<String> = self
            .blocks
            .iter()
            .map(|block| format!("{}{}----\n{}", block.head, block.commands.text(), block.answer))
            .collect();
        format!("{}{}", blocks.join("\n"), self.tail)
    }
}
