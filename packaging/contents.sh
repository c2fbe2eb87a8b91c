#!/usr/bin/env bash
# Lists the binary's third-party components: Rust crates with their licences, and bundled C code.
#
# contents.sh TARGET sbom        prints the software bill of materials (CycloneDX 1.5, JSON)
# contents.sh TARGET licenses    prints all licence texts, deduplicated
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
target=${1:?usage: contents.sh TARGET sbom|licenses}

# Only what is linked into the binary: no dev or build dependencies.
packages=$(cargo metadata --locked --format-version 1 --filter-platform "$target" | jq '
    . as $all
    | (.resolve.nodes | map({ (.id): [.deps[] | select(any(.dep_kinds[]; .kind == null)) | .pkg] }) | add) as $uses
    | (.packages[] | select(.name == "rusd") | .id) as $root
    | { found: [$root], next: [$root] }
    | until(.next == []; .found as $found
        | ([.next[] | $uses[.][]] | unique | map(select(. as $id | $found | index($id) | not))) as $new
        | { found: ($found + $new), next: $new })
    | .found as $found
    | { root: $root, uses: $uses, packages: [$all.packages[] | select(.id as $id | $found | index($id))] }')

case ${2:-sbom} in
    sbom)
        sums=$(awk -F'"' '/^name/ { name = $2 } /^version/ { version = $2 } /^checksum/ { print name " " version " " $2 }' Cargo.lock |
            jq -R 'split(" ") | { (.[0] + "@" + .[1]): .[2] }' | jq -s add)
        jq --arg target "$target" --argjson sums "$sums" --arg rustc "$(rustc --version | cut -d' ' -f2)" --arg time "$(date -u -d "@${SOURCE_DATE_EPOCH:-$(date +%s)}" +%FT%TZ)" '
            def key: .name + "@" + .version;
            def ref: "pkg:cargo/" + .name + "@" + (.version | gsub("\\+"; "%2B"));
            . as $all | (.packages | map({ (.id): ref }) | add) as $refs
            | def component: { type: "library", "bom-ref": ref, name, version }
                + (if .license then { licenses: [{ expression: (.license | gsub(" */ *"; " OR ")) }] } else {} end)
                + (if .source then { purl: ref } else {} end)
                + (if $sums[key] then { hashes: [{ alg: "SHA-256", content: $sums[key] }] } else {} end);
            {
                bomFormat: "CycloneDX", specVersion: "1.5", version: 1,
                metadata: {
                    timestamp: $time,
                    component: (.packages[] | select(.id == $all.root) | component + { type: "application" })
                },
                components: ([.packages[] | select(.id != $all.root) | component] + [
                    { type: "library", "bom-ref": "rust-std", name: "rust-std", version: $rustc, licenses: [{ expression: "MIT OR Apache-2.0" }] },
                    { type: "library", "bom-ref": "musl", name: "musl", version: "as shipped with Rust \($rustc)", licenses: [{ expression: "MIT" }] }
                ] | map(select(.name != "musl" or ($target | endswith("musl"))))),
                dependencies: [.packages[] | { ref: ref, dependsOn: ([$all.uses[.id][] | $refs[.] | values] | unique) }]
            }' <<<"$packages"
        ;;
    licenses)
        texts=$(mktemp -d)
        trap 'rm -rf "$texts"' EXIT
        echo "rusd contains the software below. Each licence text follows the names, versions and licences of the packages that ship it."
        while IFS=$'\t' read -r name license manifest; do
            has_text=""
            while IFS= read -r file; do
                sum=$(sha256sum <"$file" | cut -d' ' -f1)
                [ -e "$texts/$sum.text" ] || cp "$file" "$texts/$sum.text"
                echo "$name ($license)" >>"$texts/$sum.names"
                has_text=yes
            done < <(find "$(dirname "$manifest")" -maxdepth 3 -type f \( -iname 'license*' -o -iname 'copying*' -o -iname 'notice*' \) \
                ! -name '*.rs' ! -name '*.html' | LC_ALL=C sort)
            [ -n "$has_text" ] || echo "$name ($license)" >>"$texts/none.names"
        done < <(jq -r '.packages[] | select(.source) | [.name + " " + .version, .license // "see its source", .manifest_path] | @tsv' <<<"$packages")
        [ ! -e "$texts/none.names" ] || { printf '\nPackages that ship no licence text:\n'; sort -u "$texts/none.names"; }
        for names in "$texts"/*.names; do
            text=${names%.names}.text
            [ -e "$text" ] || continue
            printf '\n%s\n' "$(printf '=%.0s' {1..100})"
            sort -u "$names"
            echo
            cat "$text"
        done
        ;;
    *) echo "contents.sh: expected sbom or licenses" >&2; exit 1 ;;
esac
