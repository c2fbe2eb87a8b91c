//! The `user` and `role` subtrees of the command tree.

use super::string;
use crate::commands::{access, role};
use crate::line::{ACCESS, BLANK, Command, Flag, FlagKind};

pub const USER: Command = Command {
    usage: "user <subcommand>",
    about: "Add, change and delete users",
    group: ACCESS,
    below: &[
        Command {
            usage: "add <user name or user:password> [options]",
            about: "Add a user",
            flags: &[
                Flag::new("interactive", FlagKind::Bool, "true", "Ask for the password. With =false it is read from stdin"),
                string("new-user-password", "The password"),
                Flag::bool("no-password", "Let the user in only by certificate"),
            ],
            run: Some(|call| Box::pin(access::add_user(call))),
            ..BLANK
        },
        Command { usage: "delete <user name>", about: "Delete a user", run: Some(|call| Box::pin(access::delete_user(call))), ..BLANK },
        Command {
            usage: "get <user name> [options]",
            about: "Print a user's roles",
            flags: &[Flag::bool("detail", "Print what they allow, too")],
            run: Some(|call| Box::pin(access::get_user(call))),
            ..BLANK
        },
        Command { usage: "list", about: "List all users", run: Some(|call| Box::pin(access::users(call))), ..BLANK },
        Command {
            usage: "passwd <user name> [options]",
            about: "Change a user's password",
            flags: &[Flag::new("interactive", FlagKind::Bool, "true", "Ask for the password. With =false it is read from stdin")],
            run: Some(|call| Box::pin(access::change_password(call))),
            ..BLANK
        },
        Command {
            usage: "grant-role <user name> <role name>",
            about: "Give a user a role",
            run: Some(|call| Box::pin(access::grant_role(call))),
            ..BLANK
        },
        Command {
            usage: "revoke-role <user name> <role name>",
            about: "Take a role from a user",
            run: Some(|call| Box::pin(access::revoke_role(call))),
            ..BLANK
        },
    ],
    ..BLANK
};

pub const ROLE: Command = Command {
    usage: "role <subcommand>",
    about: "Add, change and delete roles",
    group: ACCESS,
    below: &[
        Command { usage: "add <role name>", about: "Add a role", run: Some(|call| Box::pin(role::add(call))), ..BLANK },
        Command { usage: "delete <role name>", about: "Delete a role", run: Some(|call| Box::pin(role::delete(call))), ..BLANK },
        Command { usage: "get <role name>", about: "Print what a role allows", run: Some(|call| Box::pin(role::get(call))), ..BLANK },
        Command { usage: "list", about: "List all roles", run: Some(|call| Box::pin(role::list(call))), ..BLANK },
        Command {
            usage: "grant-permission [options] <role name> <permission type> <key> [endkey]",
            about: "Let a role read or write keys",
            flags: &[Flag::bool("prefix", "All keys with this prefix"), Flag::bool("from-key", "This key and all after it")],
            run: Some(|call| Box::pin(role::grant(call))),
            ..BLANK
        },
        Command {
            usage: "revoke-permission <role name> <key> [endkey]",
            about: "Take keys from a role",
            flags: &[Flag::bool("prefix", "All keys with this prefix"), Flag::bool("from-key", "This key and all after it")],
            run: Some(|call| Box::pin(role::revoke(call))),
            ..BLANK
        },
    ],
    ..BLANK
};
