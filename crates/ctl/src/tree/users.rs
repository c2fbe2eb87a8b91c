//! The `user` and `role` subtrees of the command tree.

use super::string;
use crate::args::{ACCESS, Command, DEFAULT_COMMAND, Flag, FlagKind};
use crate::commands::{auth, role};

pub const USER: Command = Command {
    usage: "user <subcommand>",
    about: "Manage users",
    group: ACCESS,
    subcommands: &[
        Command {
            usage: "add <user name or user:password> [options]",
            about: "Add a user",
            flags: &[
                Flag::new(
                    "interactive",
                    FlagKind::Bool,
                    "true",
                    "Prompt for the password; with =false, read it from stdin",
                ),
                string("new-user-password", "Password of the new user"),
                Flag::bool(
                    "no-password",
                    "Create the user without a password (client certificate authentication only)",
                ),
            ],
            run: Some(|call| Box::pin(auth::add_user(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "delete <user name>",
            about: "Delete a user",
            run: Some(|call| Box::pin(auth::delete_user(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "get <user name> [options]",
            about: "Print a user's roles",
            flags: &[Flag::bool("detail", "Also print the roles' permissions")],
            run: Some(|call| Box::pin(auth::get_user(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "list",
            about: "List all users",
            run: Some(|call| Box::pin(auth::users(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "passwd <user name> [options]",
            about: "Change a user's password",
            flags: &[Flag::new(
                "interactive",
                FlagKind::Bool,
                "true",
                "Prompt for the password; with =false, read it from stdin",
            )],
            run: Some(|call| Box::pin(auth::change_password(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "grant-role <user name> <role name>",
            about: "Grant a role to a user",
            run: Some(|call| Box::pin(auth::grant_role(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "revoke-role <user name> <role name>",
            about: "Revoke a role from a user",
            run: Some(|call| Box::pin(auth::revoke_role(call))),
            ..DEFAULT_COMMAND
        },
    ],
    ..DEFAULT_COMMAND
};

pub const ROLE: Command = Command {
    usage: "role <subcommand>",
    about: "Manage roles",
    group: ACCESS,
    subcommands: &[
        Command {
            usage: "add <role name>",
            about: "Add a role",
            run: Some(|call| Box::pin(role::add(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "delete <role name>",
            about: "Delete a role",
            run: Some(|call| Box::pin(role::delete(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "get <role name>",
            about: "Print a role's permissions",
            run: Some(|call| Box::pin(role::get(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "list",
            about: "List all roles",
            run: Some(|call| Box::pin(role::list(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "grant-permission [options] <role name> <permission type> <key> [endkey]",
            about: "Grant a role read or write access to keys",
            flags: &[
                Flag::bool("prefix", "Apply to all keys with this prefix"),
                Flag::bool("from-key", "Apply to all keys greater than or equal to this key"),
            ],
            run: Some(|call| Box::pin(role::grant(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "revoke-permission <role name> <key> [endkey]",
            about: "Revoke a role's access to keys",
            flags: &[
                Flag::bool("prefix", "Apply to all keys with this prefix"),
                Flag::bool("from-key", "Apply to all keys greater than or equal to this key"),
            ],
            run: Some(|call| Box::pin(role::revoke(call))),
            ..DEFAULT_COMMAND
        },
    ],
    ..DEFAULT_COMMAND
};
