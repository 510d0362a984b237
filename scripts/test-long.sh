#!/bin/bash
# Runs targets of the Makefile one after the other, and prints one table. A target that has passed with the same sources is not
# run again, so an interrupted run continues.
#
#   scripts/test-long.sh FOLDER TARGET...       # FOLDER keeps the logs and results; delete it to start over
set -uo pipefail

results=${1:?the folder for logs and results}
shift
mkdir -p "$results"
sources=$(git ls-files -z --cached --others --exclude-standard | sort -z | xargs -0 sha256sum 2>/dev/null | sha256sum | cut -c1-16)
trap 'exit 130' INT TERM

failed=0
rows=(TARGET RESULT SECONDS LOG)
for target; do
  log=$results/$target.log passed=$results/$target.passed-$sources
  if [ -s "$passed" ]; then
    rows+=("$target" "passed earlier" "$(cat "$passed")" "$log")
    continue
  fi
  echo "make $target >$log"
  rm -f "$results/$target".passed-*
  SECONDS=0
  if CI=true make "$target" >"$log" 2>&1 </dev/null; then
    echo $SECONDS >"$passed"
    rows+=("$target" passed $SECONDS "$log")
  else
    tail -n 20 "$log"
    failed=1
    rows+=("$target" FAILED $SECONDS "$log")
  fi
done
echo
printf '%-16s %-15s %7s  %s\n' "${rows[@]}"
exit $failed
