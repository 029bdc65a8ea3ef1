# Reads the output of `go test -json`. It writes the command that repeats each failed test to the file named by the
# variable failed, and each skipped test with its reason to the file named by skipped.

# field returns the value of a text field of the event. For Output, it returns the text up to the first quotation mark.
function field(name) {
	if (!match($0, "\"" name "\":\"[^\"]*")) return ""
	return substr($0, RSTART + length(name) + 4, RLENGTH - length(name) - 4)
}

BEGIN { printf "" >failed; printf "" >skipped }

{
	test = field("Test")
	if (test == "") next
	package = "." substr(field("Package"), length(module) + 1)
	action = field("Action")
}

# The last message of a skipped test is its reason.
action == "output" && /\.go:[0-9]+: / { message[package, test] = field("Output") }

action == "skip" {
	reason = message[package, test]
	sub(/^ *[^ ]*\.go:[0-9]+: /, "", reason)
	sub(/\\n?$/, "", reason)
	print package " " test ": " reason >skipped
}

action == "fail" && test !~ /\// { print "failed: make go-test ARGS=\"" options "-run " test " " package "\"" >failed }
