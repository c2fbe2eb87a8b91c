# shellcheck shell=sh
# Reads and merges environment files. It can't use rusd, which may not be installed yet.
begin='# Begin of the settings from rusd bundle.' end='# End of the settings from rusd bundle.'

# Reads a file as systemd does. Prints each variable once, on one line, quoted for systemd and for a
# shell. \001 stands for a newline in a value.
assignments() {
    LC_ALL=C awk '
        function add(char) { value = value (index("\"\\`$", char) ? "\\" : "") char }
        { sub(/\r$/, "") }
        !is_open {
            if (/^[ \t]*[#;]/ || !(at = index($0, "="))) next
            name = substr($0, 1, at - 1); gsub(/^[ \t]+|[ \t]+$/, "", name)
            $0 = substr($0, at + 1); value = ""; is_bare = kept = 0
        }
        {
            is_open = 0
            for (at = 1; at <= length($0); at++) {
                char = substr($0, at, 1)
                if (char == "\\" && quote != "\047") {
                    if (!quote) is_bare = 1
                    char = substr($0, ++at, 1)
                    if (char == "") is_open = 1
                    else { if (quote && !index("\"\\`$", char)) add("\\"); add(char) }
                }
                else if (quote) { if (char == quote) quote = ""; else add(char) }
                else if (char ~ /[ \t]/) { if (is_bare) add(char); continue }
                else if (!is_bare && index("\"\047", char)) quote = char
                else { is_bare = 1; add(char) }
                kept = length(value)
            }
            if (quote && !is_open) { add("\001"); is_open = 1 }
            if (is_open || name !~ /^[A-Za-z_][A-Za-z0-9_]*$/) next
            if (!(name in values)) names[++count] = name
            value = substr(value, 1, kept)
            values[name] = (value ~ "^[-A-Za-z0-9_./:,@%+=]*$") ? value : "\"" value "\""
        }
        END { for (at = 1; at <= count; at++) print names[at] "=" values[names[at]] }'
}

# These work on what `assignments` prints.
lines() { printf '%s\n' "$@" | sed '/^$/d'; }
value() { sed -n "s/^$1=//p" | sed 's/^"\(.*\)"$/\1/; s/\\\(.\)/\1/g' | tr '\001' '\n'; }
# Values may be secrets, so they stay off command lines.
without() { UNWANTED=$1 awk '!index("\n" ENVIRON["UNWANTED"] "\n", "\n" $0 "\n")'; }
nonempty() { sed '/^[^=]*=$/d'; }
names() { sed 's/=.*//' | sort -u; }

# Prints FILE with the settings NEW between the markers. What was edited there since the settings
# OLD were installed moves below them, and so stays in effect, unless it matches DISCARDED. A
# variable that was deleted there keeps its value in CURRENT.
merged() ( # merged FILE OLD NEW DISCARDED CURRENT
    block=$(sed -n "/^$begin/,/^$end/p" "$1")
    found=$(printf '%s\n' "$block" | assignments)
    deleted=$(lines "$2" | names | without "$(lines "$found" | names)")
    deleted=$(for variable in $deleted; do lines "$5" | grep "^$variable=" || echo "$variable="; done)
    sed "/^$begin/,\$d" "$1"
    lines "$begin" "$3" "$end" | tr '\001' '\n'
    lines "$block" | sed -n "/^$begin/d; /^$end/d; /^[[:blank:]]*[#;]/p"
    lines "$found" "$deleted" | without "$2" | without "$3" | sed -E "/$4/d" | tr '\001' '\n'
    sed "1,/^$end/d" "$1"
)
