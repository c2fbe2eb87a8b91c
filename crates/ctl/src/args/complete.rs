//! Shell completion. Each shell gets a short script that calls the hidden `__complete` command for
//! candidates.

use super::{Arg, Command, find};

/// Values of enumerated flags.
const VALUES: [(&str, &[&str]); 5] = [
    ("write-out", &["fields", "json", "protobuf", "simple", "table"]),
    ("consistency", &["l", "s"]),
    ("order", &["ASCEND", "DESCEND"]),
    ("sort-by", &["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"]),
    ("load", &["small", "medium", "large", "xLarge"]),
];

const BASH: &str = r#"_etcdctl() {
    local current="${COMP_WORDS[COMP_CWORD]}"
    [[ "$current" == "=" ]] && current=""
    COMPREPLY=($(compgen -W "$(etcdctl __complete "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)" -- "$current"))
}
complete -o default -F _etcdctl etcdctl
"#;

const ZSH: &str = r#"#compdef etcdctl
_etcdctl() {
    local -a found
    found=(${(f)"$(etcdctl __complete "${(@)words[2,CURRENT]}" 2>/dev/null)"})
    if (( $#found )); then compadd -a found; else _files; fi
}
if [ "$funcstack[1]" = "_etcdctl" ]; then _etcdctl; else compdef _etcdctl etcdctl; fi
"#;

const FISH: &str = "complete -c etcdctl -a '(etcdctl __complete (commandline -opc)[2..] (commandline -ct) \
     2>/dev/null)'\n";

const POWERSHELL: &str = r#"Register-ArgumentCompleter -Native -CommandName 'etcdctl' -ScriptBlock {
    param($current, $line, $cursor)
    $words = @($line.CommandElements | Select-Object -Skip 1 | ForEach-Object { "$_" })
    if ($current -eq '') { $words += '""' }
    etcdctl __complete @words 2>$null | Where-Object { $_ -like "$current*" }
}
"#;

/// Returns the completion script of `program` for `shell`, if that shell is supported.
pub fn script(shell: &str, program: &str) -> Option<String> {
    let script = match shell {
        "bash" => BASH,
        "zsh" => ZSH,
        "fish" => FISH,
        "powershell" => POWERSHELL,
        _ => return None,
    };
    Some(script.replace("etcdctl", program))
}

/// Returns the completions of the last argument, one per line.
pub fn complete(program: &'static Command, args: &[Arg]) -> String {
    let Some((current, before)) = args.split_last() else { return String::new() };
    let Ok((path, _)) = find(program, before) else { return String::new() };
    // Some shells pass `=` as a separate argument.
    let flag =
        before.iter().rev().find(|arg| *arg != b"=").filter(|arg| path.flags().takes_next(arg));
    let candidates: Vec<String> = if let Some(flag) = flag {
        let name = super::text(flag.trim_ascii()).trim_start_matches('-').to_owned();
        let name = if name == "w" { "write-out".to_owned() } else { name };
        VALUES
            .iter()
            .filter(|(known, _)| *known == name)
            .flat_map(|(_, values)| values.iter().map(ToString::to_string))
            .collect()
    } else if current.starts_with(b"-") {
        path.flags().names().map(|name| format!("--{name}")).collect()
    } else {
        path.command().subcommands.iter().map(|command| command.name().to_owned()).collect()
    };
    let typed = super::text(current);
    candidates
        .iter()
        .filter(|candidate| candidate.starts_with(&typed) || typed == "=")
        .map(|candidate| format!("{candidate}\n"))
        .collect()
}
