#!/bin/bash
# Prints the licences of the linked libraries. Each distinct text appears once, below the libraries that use it.
set -euo pipefail
cd "$(dirname "$0")/.."

declare -A directories users texts
order=()
while read -r manifest; do
    directory=${manifest%/Cargo.toml}
    directories[${directory##*/}]=$directory
done < <(cargo metadata --locked --format-version 1 | grep -o '"manifest_path":"[^"]*"' | cut -d '"' -f 4)

echo "Libraries in the program, and their licences (SPDX). Where there is a choice, any of them holds."
echo
while read -r name version licence; do
    library="$name ${version#v}"
    echo "  $library: $licence"
    while read -r file; do
        sum=$(tr -s '[:space:]' ' ' <"$file" | sha256sum)
        [[ -v texts[$sum] ]] || order+=("$sum")
        users[$sum]+="$library, "
        texts[$sum]=$file
    done < <(find "${directories[$name-${version#v}]}" -maxdepth 3 -type f \
        \( -iname 'licen[sc]e*' -o -iname 'copying*' -o -iname 'notice*' \) ! -name '*.rs')
done < <(cargo tree --locked --package warren --package warren-relay --edges normal --prefix none --format '{p} {l}' |
    sed 's/ (\*)$//; /^$/d; /(proc-macro)/d; /(\//d' | sort -u)

for sum in "${order[@]}"; do
    printf '\n\n==== %s\n\n' "${users[$sum]%, }"
    cat "${texts[$sum]}"
done
