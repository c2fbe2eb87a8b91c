//! The informational commands: `help`, `options`, `version`, `completion`.

use crate::Call;
use crate::exit::{Exit, Outcome};
use rusd_gocompat::quote;
use crate::line::{find, help as help_text, options as options_text, script, text, usage};
use crate::print::{stdout, tell_part};

/// The etcdctl version that this is compatible with.
const VERSION: &str = "3.7.4";
const API_VERSION: &str = "3.7";

pub async fn help(call: Call) -> Outcome {
    let program = call.path.0[0];
    match find(program, &call.words) {
        Ok((path, _)) => stdout(help_text(&path).as_bytes()),
        Err(_) => {
            let topic: Vec<String> = call.words.iter().map(|word| format!("`{}`", text(word))).collect();
            let root = crate::line::Path(vec![program]);
            tell_part(format_args!("Unknown help topic [{}]\n{}", topic.join(" "), usage(&root)));
        }
    }
    Ok(())
}

pub async fn options(call: Call) -> Outcome {
    stdout(format!("The following options can be passed to any command:\n\n{}", options_text(call.path.0[0])).as_bytes());
    Ok(())
}

pub async fn version(call: Call) -> Outcome {
    stdout(format!("{} version: {VERSION}\nAPI version: {API_VERSION}\n", call.path.0[0].name()).as_bytes());
    Ok(())
}

pub async fn completion(call: Call) -> Outcome {
    let [shell] = &call.words[..] else {
        return Err(Exit::Misused(format!("accepts 1 arg(s), received {}", call.words.len())));
    };
    let program = call.path.0[0].name();
    let Some(script) = script(&text(shell), program) else {
        return Err(Exit::Misused(format!("invalid argument {} for \"{program} completion\"", quote(shell))));
    };
    stdout(script.as_bytes());
    Ok(())
}
