# Derives the outcomes of conditions from the counts of code regions, because stable Rust counts no branches.
# Each input line is a region: file, function, line, column and count, sorted by the first four.

function load(   text, count) {
  split("", source)
  while ((getline text <file) > 0) source[++count] = text
  close(file)
  split(file, path, "/")
  crate = path[2]
}

function report(line, column, outcome) {
  print file ":" line ":" column ": " outcome ": " substr(source[line], column)
  if (outcome == "never executed") missed[crate]++
  else constant[crate]++
}

$1 != file { file = $1; load(); owner = "" }
$2 != owner { owner = $2; last_count = -1; last_operator = "" }

# A pattern precedes its value, but is executed after it.
substr(source[$3], 1, $4 - 1) ~ /let [^=]*$/ { next }

{
  count = $5
  code = substr(source[$3], $4)
  before = substr(source[$3], 1, $4 - 1)
  sub(/let .* = &?$/, "", before)
  operator = match(before, /(&&|\|\|) [!(*]*$/) ? substr(before, RSTART, 2) : ""
  # With both operators in one condition, the counts do not say which operand has decided.
  if (operator != "" && last_operator == "") first_count = last_count
  is_mixed = last_operator != "" && (is_mixed || operator != "" && operator != last_operator)
  is_body = code ~ /^\{/ || before ~ /^ *$/ && source[$3 - 1] ~ /\{$/
  regions[crate]++

  if (count == 0) {
    # The region of a missing `else` is the closing brace.
    if (code ~ /^\}/ && last_count > 0) report($3, $4, "the block that ends here is never skipped")
    else if (last_count != 0) report($3, $4, "never executed")
  } else if (!is_mixed && operator != "" && count == last_count) {
    report(last_line, last_column, operator == "&&" ? "never false" : "never true")
  } else if (!is_mixed && is_body && last_count > 0) {
    if (last_operator == "&&" && count == last_count) report(last_line, last_column, "never false")
    if (last_operator == "||" && count == first_count - last_count) report(last_line, last_column, "never true")
  }

  # An operand can consist of several regions.
  is_continued = operator == "" && count == last_count && before !~ /(^|if|while|=) *!?$/
  if (!is_continued || is_body) {
    last_line = $3
    last_column = $4
    last_operator = operator
  }
  last_count = count
}

END {
  fflush()
  for (crate in regions) {
    printf "%s: %d paths are never executed, %d conditions have one outcome\n", crate, missed[crate], constant[crate] | "sort"
  }
}
