//! The key-value commands: `get`, `put`, `del`, `compaction`.

use super::is_serializable;
use crate::Invocation;
use crate::args::{Arg, Flags, text};
use crate::client::{COMPACTED, Client, RpcError, method, prefix_end, with_deadline};
use crate::exit::{BAD_ARGS, BAD_VALUE, Exit, FAILED, Outcome, fail};
use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse,
};
use crate::print::{Format, ObjectPrinter, PrintKv, stderr_line};
use rusd_gocompat::{parse_int, quote};
use std::io::Read;
use std::time::Duration;

/// Time to cancel before a range is deleted without `--range`.
const RANGE_DELETE_DELAY: Duration = Duration::from_secs(2);

pub async fn get(mut call: Invocation) -> Outcome {
    let request = range_request(&call.flags, &call.args)?;
    let (client, mut printer, deadline) = call.connect().await?;
    let objects = ObjectPrinter::read(&call.flags, printer, BAD_ARGS)?;
    let response = if call.flags.bool("stream") {
        with_deadline(deadline, stream(&client, request))
            .await
            .unwrap_or_else(|_| Err(RpcError::timed_out(String::new())))?
    } else {
        client.range(request, deadline).await?
    };
    if call.flags.bool("count-only") && printer.format != Format::Fields {
        return fail(BAD_ARGS, "--count-only is only for `--write-out=fields`");
    }
    if call.flags.bool("print-value-only") {
        if printer.format != Format::Simple {
            return fail(BAD_ARGS, "print-value-only is only for `--write-out=simple`");
        }
        printer.value_only = true;
    }
    let Some(mut objects) = objects else { return response.print(printer) };
    for kv in &response.kvs {
        objects.print(kv);
    }
    Ok(())
}

/// Fetches a range in chunks, so that neither side has to hold it in a single message.
async fn stream(client: &Client, request: RangeRequest) -> Result<RangeResponse, RpcError> {
    let mut chunks =
        client.server_stream::<_, RangeStreamResponse>(method::RANGE_STREAM, request).await?;
    let mut merged = RangeResponse::default();
    while let Some(chunk) = chunks.message().await?.and_then(|chunk| chunk.range_response) {
        merged.kvs.extend(chunk.kvs);
        merged.header = chunk.header.or(merged.header);
        merged.more |= chunk.more;
        merged.count = merged.count.max(chunk.count);
    }
    Ok(merged)
}

/// The error for a `put` without a value.
pub const MISSING_VALUE: &str = "put command needs 1 argument and input from stdin or 2 arguments";
/// The `range_end` that extends to the last key.
const UNBOUNDED_END: &[u8] = b"\0";

/// Builds the request of `get`, on the command line or in a txn.
pub fn range_request(flags: &Flags, args: &[Arg]) -> Outcome<RangeRequest> {
    let Some(key) = args.first() else {
        return fail(
            BAD_ARGS,
            "get command needs one argument as key and an optional argument as range_end",
        );
    };
    if flags.bool("prefix") && flags.bool("from-key") {
        return fail(
            BAD_ARGS,
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        );
    }
    if flags.bool("keys-only") && flags.bool("count-only") {
        return fail(
            BAD_ARGS,
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        );
    }
    let serializable = is_serializable(&flags.text("consistency"), &flags.text("consistency"))?;
    let (key, range_end) = range(flags, key, args.get(1))?;
    let (order, target) = (flags.text("order"), flags.text("sort-by"));
    let sort_order = match &order.to_uppercase()[..] {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return fail(BAD_VALUE, format!("bad sort order {order}")),
    };
    let sort_target = match &target.to_uppercase()[..] {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return fail(BAD_VALUE, format!("bad sort target {target}")),
    };
    let between = |what: &str, min: &str, max: &str| {
        let (min, max) = (flags.int(min).max(0), flags.int(max).max(0));
        let is_empty = max > 0 && min > max;
        if is_empty {
            fail(BAD_VALUE, format!("getMin{what}Rev(={min}) > getMax{what}Rev(={max})"))
        } else {
            Ok((min, max))
        }
    };
    let (min_create_revision, max_create_revision) =
        between("Create", "min-create-rev", "max-create-rev")?;
    let (min_mod_revision, max_mod_revision) = between("Mod", "min-mod-rev", "max-mod-rev")?;
    // This is the natural order, and requesting it explicitly makes servers read all keys first.
    let is_usual = (sort_order, sort_target) == (SortOrder::Ascend, SortTarget::Key);
    Ok(RangeRequest {
        key,
        range_end,
        limit: flags.int("limit"),
        revision: flags.int("rev").max(0),
        sort_order: if is_usual { SortOrder::None } else { sort_order }.into(),
        sort_target: sort_target.into(),
        serializable,
        keys_only: flags.bool("keys-only"),
        count_only: flags.bool("count-only"),
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

/// Builds a key range: a single key, an explicit range, a prefix, or everything from a key on.
fn range(flags: &Flags, key: &Arg, end: Option<&Arg>) -> Outcome<(Arg, Arg)> {
    let (prefix, from_key) = (flags.bool("prefix"), flags.bool("from-key"));
    Ok(match end {
        Some(_) if prefix || from_key => {
            return fail(
                BAD_ARGS,
                "too many arguments, only accept one argument when `--prefix` or `--from-key` \
                 is set",
            );
        }
        Some(end) => (key.clone(), end.clone()),
        None if (prefix || from_key) && key.is_empty() => {
            (UNBOUNDED_END.to_vec(), UNBOUNDED_END.to_vec())
        }
        None if prefix => (key.clone(), prefix_end(key)),
        None if from_key => (key.clone(), UNBOUNDED_END.to_vec()),
        None => (key.clone(), Arg::new()),
    })
}

pub async fn put(mut call: Invocation) -> Outcome {
    let request = put_request(&call.flags, &call.args)?;
    let (client, printer, deadline) = call.connect().await?;
    let response: PutResponse = client.call(method::PUT, request, deadline).await?;
    response.print(printer)
}

/// Builds the request of `put`. Without a value argument, the value is read from stdin.
pub fn put_request(flags: &Flags, args: &[Arg]) -> Outcome<PutRequest> {
    let (Some(key), ignore_value) = (args.first(), flags.bool("ignore-value")) else {
        return fail(BAD_ARGS, MISSING_VALUE);
    };
    let value = match args.get(1) {
        Some(_) if ignore_value => {
            return fail(BAD_ARGS, "put command needs only 1 argument when 'ignore-value' is set");
        }
        Some(value) => value.clone(),
        None if ignore_value => Arg::new(),
        None => {
            let mut value = Arg::new();
            if std::io::stdin().lock().read_to_end(&mut value).is_err() || value.is_empty() {
                return fail(BAD_ARGS, MISSING_VALUE);
            }
            value
        }
    };
    let lease = parse_int(&flags.text("lease"), 16).or_else(|message| {
        fail(BAD_ARGS, format!("bad lease ID ({message}), expecting ID in Hex"))
    })?;
    let (prev_kv, ignore_lease) = (flags.bool("prev-kv"), flags.bool("ignore-lease"));
    Ok(PutRequest { key: key.clone(), value, lease, prev_kv, ignore_value, ignore_lease })
}

pub async fn del(mut call: Invocation) -> Outcome {
    let request = delete_request(&call.flags, &call.args)?;
    let (client, printer, deadline) = call.connect().await?;
    client.delete(request, deadline).await?.print(printer)
}

/// Builds the request of `del`. An explicit range without `--range` prints a warning and waits.
pub fn delete_request(flags: &Flags, args: &[Arg]) -> Outcome<DeleteRangeRequest> {
    let ([key] | [key, _]) = args else {
        return fail(
            BAD_ARGS,
            "del command needs one argument as key and an optional argument as range_end",
        );
    };
    if flags.bool("prefix") && flags.bool("from-key") {
        return fail(
            BAD_ARGS,
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        );
    }
    let (key, range_end) = range(flags, key, args.get(1))?;
    if let (Some(end), false) = (args.get(1), flags.bool("range")) {
        stderr_line(format_args!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command \
             within next 2 seconds to cancel. You can provide `--range` flag to avoid the delay.",
            quote(&key),
            quote(end)
        ));
        std::thread::sleep(RANGE_DELETE_DELAY);
    }
    Ok(DeleteRangeRequest { key, range_end, prev_kv: flags.bool("prev-kv") })
}

/// The argument that means the current revision.
const NOW: &str = "now";

pub async fn compaction(mut call: Invocation) -> Outcome {
    call.expect_args(1, "compaction command needs 1 argument")?;
    let is_now = call.arg(0) == NOW;
    let requested = if is_now { Ok(0) } else { parse_int(&text(&call.args[0]), 10) };
    let requested = requested.map_err(|error| Exit::Error(FAILED, error.to_string()))?;
    let (client, _, deadline) = call.connect().await?;
    let revision = match is_now {
        // In-flight limits would reject a read, but not these two. The first makes the member
        // catch up.
        true => {
            client.members(true, deadline).await?;
            client.status(deadline).await?.header
        }
        false => None,
    };
    let revision = revision.map_or(requested, |header| header.revision);
    let request = CompactionRequest { revision, physical: call.flags.bool("physical") };
    match client.call::<_, CompactionResponse>(method::COMPACT, request, deadline).await {
        // Already compacted at the current revision.
        Err(failure) if is_now && failure.is(COMPACTED) => {}
        compacted => drop(compacted?),
    }
    crate::print::stdout(format!("compacted revision {revision}\n").as_bytes());
    Ok(())
}
