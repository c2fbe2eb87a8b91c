#!/usr/bin/env bash
# Renders docs/diagrams/*.dot as SVG, which needs Graphviz. The pictures are checked in, so that the
# pages show them as plain Markdown too. Each ends with the checksum of its source.
#
# diagrams.sh            renders those whose source has changed
# diagrams.sh --check    fails if there is one; needs no Graphviz
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# The white background keeps a picture readable on a dark page.
style='graph [bgcolor=white, pad=0.15, nodesep=0.25, ranksep=0.3, fontname=Helvetica, fontsize=12]
    node [shape=box, style="rounded,filled", color="#52606d", fillcolor="#eef3f8", fontname=Helvetica, fontsize=12]
    edge [color="#52606d", arrowsize=0.7, fontname=Helvetica, fontsize=11]'
for source in docs/diagrams/*.dot; do
    picture=${source%.dot}.svg
    stamp="<!-- source: $(cksum <"$source") -->"
    [ "$(tail -n 1 "$picture" 2>/dev/null)" != "$stamp" ] || continue
    [ "${1:-}" != --check ] || { echo "$picture is out of date: run scripts/diagrams.sh" >&2; exit 1; }
    rendered=$(sed "/^digraph /a ${style//$'\n'/}" "$source" | dot -Tsvg)
    printf '%s\n' "$rendered" "$stamp" >"$picture"
done
