#!/bin/bash
# Runs ruff and mypy on Python files, and shellcheck on shell scripts. Tests get no mypy, but their rig does.
# The files in lint-exempt.txt get none of them, so a new file is checked without being named anywhere.
# `make lint` installs the programs.
#
#   scripts/lint.sh RUFF PYTHON       # PYTHON is the interpreter that has mypy
set -euo pipefail

ruff=$(realpath "${1:?the program ruff}")
python=${2:?the interpreter that has mypy}
cd "$(dirname "$0")/.."

declare -A exempt
while read -r file; do
  [ -e "$file" ] || { echo "lint: $file does not exist: remove it from scripts/lint-exempt.txt" >&2; exit 1; }
  exempt[$file]=1
done < <(grep -v -e '^#' -e '^$' scripts/lint-exempt.txt)

# To an empty repository, all files that .gitignore leaves are untracked. So this also works in a source archive.
empty=$(mktemp -d)
trap 'rm -rf "$empty"' EXIT
git init --quiet --bare "$empty"
git --git-dir "$empty" --work-tree . ls-files -z --others --exclude-standard >"$empty/files"

pythons=() typed=() shells=()
shell_line='^#!.*[/ ](ba|da)?sh( |$)'
while IFS= read -r -d '' file; do
  [[ -f $file && -z ${exempt[$file]:-} ]] || continue
  first=
  read -r -n 100 first <"$file" || true
  if [[ $file == *.py || $first == '#!'*python* ]]; then
    pythons+=("$file")
    [[ $file != tests/rig/* && /$file =~ /tests?/|/test_[^/]*$ ]] || typed+=("$PWD/$file")
  elif [[ $file == *.sh || $first =~ $shell_line ]]; then
    shells+=("$file")
  fi
done <"$empty/files"

echo "lint: ruff on ${#pythons[@]} files, mypy on ${#typed[@]}, shellcheck on ${#shells[@]}"
failed=0
"$ruff" check --quiet --no-cache --config ruff.toml "${pythons[@]}" || failed=1
# mypy's settings are in python/pyproject.toml. It reads the imported files too, but does not report them: they may be exempt.
(cd python && "$python" -m mypy --follow-imports=silent --scripts-are-modules "${typed[@]}") || failed=1
shellcheck "${shells[@]}" || failed=1
exit $failed
