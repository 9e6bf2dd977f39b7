#!/usr/bin/env bash
# Lints the scripts of the console's page and the check with kafkajs, and checks their types. Needs npm.
set -euo pipefail

root="$(realpath "$(dirname "$0")/..")"
cd "$root/runtime/service/src/admin/page"
readonly PACKAGES=(typescript@7.1.2 eslint@10.17.0 @eslint/js@10.0.1 @types/node@26.6.13 kafkajs@2.2.4)
scratch="$(mktemp -d)"
trap 'rm -rf "$scratch"' EXIT
npm install --prefix "$scratch" --no-audit --no-fund --ignore-scripts --loglevel error "${PACKAGES[@]}" >/dev/null

"$scratch/node_modules/.bin/tsc" --noEmit --strict --allowJs --checkJs --target es2022 --lib es2022,dom,dom.iterable ./*.js

# The page has them as one script. The type checker finds unknown names.
cat elements.js lists.js overview.js node.js main.js >"$scratch/page.js"
cd "$scratch"
cp "$root/tests/kafka/kafkajs/transactions.cjs" .
node_modules/.bin/tsc --noEmit --strict --allowJs --checkJs --skipLibCheck --target es2022 --module node16 transactions.cjs
echo 'module.exports = [require("@eslint/js").configs.recommended, {rules: {"no-undef": "off"}}];' >eslint.config.cjs
node_modules/.bin/eslint --max-warnings 0 page.js transactions.cjs
