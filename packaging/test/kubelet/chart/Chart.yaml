apiVersion: v2
name: contract
version: 1.0.0
description: Calls the hooks and sets the variables that Bitnami's chart does. It is only for tests.
