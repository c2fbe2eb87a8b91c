//! `txn`: parses a transaction's comparisons and operations from stdin, line by line.

use super::keys::{MISSING_VALUE, delete_request, put_request, range_request};
use super::split;
use crate::Invocation;
use crate::args::{Command, find, text, usage};
use crate::exit::{BAD_ARGS, Exit, INVALID_INPUT, Outcome, fail};
use crate::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::request_op::Request;
use crate::pb::{Compare, RequestOp, TxnRequest};
use crate::print::{DECODE_FLAGS, PrintKv, stderr_line, stdout};
use rusd_gocompat::{parse_int, quote, scan_quoted};
use std::io::BufRead;

/// `grammar` is the command tree that operations are parsed with: `get`, `put` and `del`.
pub async fn txn(mut call: Invocation, grammar: &'static Command) -> Outcome {
    call.expect_args(0, "txn command does not accept argument")?;
    let (client, printer, _) = call.connect().await?;
    let is_interactive = call.flags.bool("interactive");
    let prompt = |text: &str| {
        if is_interactive {
            stdout(text.as_bytes())
        }
    };
    prompt("compares:\n");
    let compare = lines()?.iter().map(|line| comparison(line)).collect::<Outcome<_>>()?;
    prompt("success requests (get, put, del):\n");
    let success = operations(grammar)?;
    prompt("failure requests (get, put, del):\n");
    let failure = operations(grammar)?;
    client.txn(TxnRequest { compare, success, failure }, None).await?.print(printer)
}

/// Reads lines up to an empty one.
fn lines() -> Outcome<Vec<Vec<u8>>> {
    let mut lines = Vec::new();
    loop {
        match line()? {
            line if line.is_empty() => return Ok(lines),
            line => lines.push(line),
        }
    }
}

fn line() -> Outcome<Vec<u8>> {
    let mut line = Vec::new();
    let read = std::io::stdin().lock().read_until(b'\n', &mut line);
    match read {
        Ok(_) if line.ends_with(b"\n") => Ok(line.trim_ascii().to_vec()),
        Ok(_) => fail(INVALID_INPUT, "EOF"),
        Err(error) => fail(INVALID_INPUT, error),
    }
}

/// Reads operations. An invalid one fails before the next line is read.
fn operations(grammar: &'static Command) -> Outcome<Vec<RequestOp>> {
    let mut operations = Vec::new();
    loop {
        match line()? {
            line if line.is_empty() => return Ok(operations),
            line => operations.push(RequestOp { request: Some(operation(grammar, &line)?) }),
        }
    }
}

/// Parses a `get`, `put` or `del` with its arguments and flags.
fn operation(grammar: &'static Command, line: &[u8]) -> Outcome<Request> {
    let invalid = |what: &str| {
        Exit::Error(INVALID_INPUT, format!("invalid txn {what}request: {}", text(line)))
    };
    let args = split(line)?;
    if args.len() < 2 {
        return Err(invalid("compare "));
    }
    let (path, args) = find(grammar, &args).map_err(|_| invalid(""))?;
    let mut flags = path.flags();
    let args = flags.parse(&args).map_err(|_| {
        stderr_line(format_args!("{}", usage(&path)));
        invalid("")
    })?;
    match path.command().name() {
        // Do not read the value from stdin: the rest of it belongs to the transaction.
        "put" if args.len() == 1 && !flags.bool("ignore-value") => fail(BAD_ARGS, MISSING_VALUE),
        "get" if DECODE_FLAGS.iter().any(|flag| flags.bool(flag)) => {
            fail(BAD_ARGS, "--decode and its options are not supported in a txn")
        }
        "get" => range_request(&flags, &args).map(Request::RequestRange),
        "put" => put_request(&flags, &args).map(Request::RequestPut),
        "del" => delete_request(&flags, &args).map(Request::RequestDeleteRange),
        _ => Err(invalid("")),
    }
}

/// Parses a comparison such as `mod("key") > "0"`.
fn comparison(line: &[u8]) -> Outcome<Compare> {
    let shown = text(line);
    let malformed =
        |why: String| Exit::Error(INVALID_INPUT, format!("malformed comparison: {shown}{why}"));
    let bracket =
        line.iter().position(|byte| *byte == b'(').ok_or_else(|| malformed(String::new()))?;
    let (target, rest) = (text(&line[..bracket]), &line[bracket + 1..]);
    let (key, operator, value) = match parts(rest) {
        (Some(key), Some(operator), Some(value)) => (key, operator, value),
        (key, operator, value) => {
            let (key, value) = (quote(&key.unwrap_or_default()), quote(&value.unwrap_or_default()));
            let operator = text(&operator.unwrap_or_default());
            return Err(malformed(format!("; got {target}({key}) {operator} {value}")));
        }
    };
    let number = |base| {
        parse_int(&text(&value), base)
            .or_else(|_| fail(INVALID_INPUT, format!("invalid txn compare request: {shown}")))
    };
    let (target, union) = match &target[..] {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(10)?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.clone())),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        _ => return Err(malformed(format!(" (unknown target {target})"))),
    };
    let result = match &operator[..] {
        b"=" => CompareResult::Equal,
        b"!=" => CompareResult::NotEqual,
        b">" => CompareResult::Greater,
        b"<" => CompareResult::Less,
        _ => {
            return fail(
                BAD_ARGS,
                format!("malformed comparison: {shown} (unknown operator {})", text(&operator)),
            );
        }
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key,
        target_union: Some(union),
        ..Compare::default()
    })
}

/// Key, operator and value, as far as they could be parsed.
type Parts = (Option<Vec<u8>>, Option<Vec<u8>>, Option<Vec<u8>>);

/// Parses `"key") operator "value"`. The three must be separated by whitespace.
fn parts(rest: &[u8]) -> Parts {
    let Some((key, rest)) = scan_quoted(rest) else { return (None, None, None) };
    let is_blank = |byte: &u8| byte.is_ascii_whitespace();
    let Some(rest) = rest
        .strip_prefix(b")")
        .filter(|rest| rest.first().is_none_or(is_blank))
        .map(<[u8]>::trim_ascii_start)
    else {
        return (Some(key), None, None);
    };
    let end = rest.iter().position(is_blank).unwrap_or(rest.len());
    let operator = Some(rest[..end].to_vec()).filter(|operator| !operator.is_empty());
    (Some(key), operator, scan_quoted(&rest[end..]).map(|(value, _)| value))
}

#[test]
fn comparisons_are_read() {
    let read = comparison(br#"mod("a b") > "3""#).expect("it is one");
    assert_eq!(
        (&read.key[..], read.target_union.clone(), read.result()),
        (&b"a b"[..], Some(TargetUnion::ModRevision(3)), CompareResult::Greater)
    );
    for (line, why) in [
        (r#"mod(a) = "0""#, r#"malformed comparison: mod(a) = "0"; got mod("")  """#),
        (r#"mod("a") = 0"#, r#"malformed comparison: mod("a") = 0; got mod("a") = """#),
        (r#"x("a") = "0""#, r#"malformed comparison: x("a") = "0" (unknown target x)"#),
        (r#"mod("a") = "x""#, r#"invalid txn compare request: mod("a") = "x""#),
        ("mod", "malformed comparison: mod"),
    ] {
        assert!(
            matches!(comparison(line.as_bytes()), Err(Exit::Error(INVALID_INPUT, message)) if message == why),
            "{line}"
        );
    }
}
