//! The informational commands: `help`, `options`, `version`, `completion`.

use crate::Invocation;
use crate::args::{find, help as help_text, options as options_text, script, text, usage};
use crate::exit::{Exit, Outcome};
use crate::print::{stderr, stdout};
use rusd_gocompat::quote;

/// The etcdctl version that this is compatible with.
const VERSION: &str = "3.7.4";
const API_VERSION: &str = "3.7";

pub async fn help(call: Invocation) -> Outcome {
    let program = call.path.0[0];
    match find(program, &call.args) {
        Ok((path, _)) => stdout(help_text(&path).as_bytes()),
        Err(_) => {
            let topic: Vec<String> =
                call.args.iter().map(|arg| format!("`{}`", text(arg))).collect();
            let root = crate::args::CommandPath(vec![program]);
            stderr(format_args!("Unknown help topic [{}]\n{}", topic.join(" "), usage(&root)));
        }
    }
    Ok(())
}

pub async fn options(call: Invocation) -> Outcome {
    stdout(
        format!(
            "The following options can be passed to any command:\n\n{}",
            options_text(call.path.0[0])
        )
        .as_bytes(),
    );
    Ok(())
}

pub async fn version(call: Invocation) -> Outcome {
    stdout(
        format!("{} version: {VERSION}\nAPI version: {API_VERSION}\n", call.path.0[0].name())
            .as_bytes(),
    );
    Ok(())
}

pub async fn completion(call: Invocation) -> Outcome {
    let [shell] = &call.args[..] else {
        return Err(Exit::Usage(format!("accepts 1 arg(s), received {}", call.args.len())));
    };
    let program = call.path.0[0].name();
    let Some(script) = script(&text(shell), program) else {
        return Err(Exit::Usage(format!(
            "invalid argument {} for \"{program} completion\"",
            quote(shell)
        )));
    };
    stdout(script.as_bytes());
    Ok(())
}
