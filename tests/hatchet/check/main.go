// Command check lists the methods, fields and enum values of published SDKs that Limpet doesn't serve. It compares the
// SDKs with Limpet's contracts in api, and with answers of a real cluster.
//
//	go run ./tests/hatchet/check -answers FILE DESCRIPTION...
//
// It fails if a gap is not in gaps.txt, or if gaps.txt contains a gap that no SDK has. scripts/sdk-check.sh creates the
// descriptions of the SDKs, records the answers, and runs this command.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
)

const gapsFile = "tests/hatchet/check/gaps.txt"

func main() {
	answers := flag.String("answers", "", "file with the recorded answers of a cluster")
	flag.Parse()
	text, ok, err := run(*answers, flag.Args())
	if err != nil {
		fmt.Fprintln(os.Stderr, "BROKEN ", err)
		os.Exit(2)
	}
	fmt.Fprint(os.Stdout, text)
	if !ok {
		os.Exit(1)
	}
}

// run compares the SDKs in the description files with Limpet, and returns the results of [report].
func run(answersFile string, descriptions []string) (text string, ok bool, err error) {
	if answersFile == "" || len(descriptions) == 0 {
		return "", false, errors.New("-answers and at least one description of an SDK are required; use make suite NAME=sdk-gaps")
	}
	limpet, err := readLimpet("api")
	if err != nil {
		return "", false, err
	}
	var answers []recordedAnswer
	if err = readJSON(answersFile, &answers); err != nil {
		return "", false, err
	}
	list, err := os.ReadFile(gapsFile)
	if err != nil {
		return "", false, err
	}
	accepted, err := parseAccepted(string(list))
	if err != nil {
		return "", false, fmt.Errorf("%s: %w", gapsFile, err)
	}
	found := map[string][]string{}
	for _, path := range descriptions {
		sdk, err := readSDK(path)
		if err != nil {
			return "", false, err
		}
		for _, gap := range findGaps(sdk, limpet, answers) {
			found[gap] = append(found[gap], sdk.Name)
		}
	}
	text, ok = report(found, accepted)
	return text, ok, nil
}

// parseAccepted reads the list of accepted gaps, and returns the reason for each gap. A paragraph of the list begins with
// a reason, and its indented lines are gaps. Lines that begin with # are comments.
func parseAccepted(text string) (map[string]string, error) {
	reasons, reason, hasGaps := map[string]string{}, "", false
	for i, line := range strings.Split(text, "\n") {
		switch gap := strings.TrimSpace(line); {
		case strings.HasPrefix(line, "#"):
		case gap == "":
			reason, hasGaps = "", false
		case !strings.HasPrefix(line, " ") && !strings.HasPrefix(line, "\t"):
			if hasGaps {
				return nil, fmt.Errorf("line %d: indent a gap, or put an empty line before a new reason", i+1)
			}
			reason = strings.TrimSpace(reason + " " + gap)
		case reason == "":
			return nil, fmt.Errorf("line %d: the gap %q needs a reason above it", i+1, gap)
		case reasons[gap] != "":
			return nil, fmt.Errorf("line %d: the gap %q is listed twice", i+1, gap)
		default:
			reasons[gap], hasGaps = reason, true
		}
	}
	return reasons, nil
}

// report lists all gaps: first the accepted ones by reason, then the new and the outdated ones. found contains the names
// of the SDKs that have each gap. ok is true if the gaps are exactly the accepted ones.
func report(found map[string][]string, accepted map[string]string) (text string, ok bool) {
	byReason := map[string][]string{}
	var fresh, outdated []string
	for _, gap := range sortedKeys(found) {
		line := gap + "  [" + strings.Join(found[gap], ", ") + "]"
		if reason, isAccepted := accepted[gap]; isAccepted {
			byReason[reason] = append(byReason[reason], line)
		} else {
			fresh = append(fresh, line)
		}
	}
	for _, gap := range sortedKeys(accepted) {
		if found[gap] == nil {
			outdated = append(outdated, gap)
		}
	}
	var b strings.Builder
	section := func(title string, lines []string) {
		if len(lines) > 0 {
			b.WriteString(title + "\n    " + strings.Join(lines, "\n    ") + "\n\n")
		}
	}
	for _, reason := range sortedKeys(byReason) {
		section("Accepted: "+reason, byReason[reason])
	}
	section("BROKEN  New gaps. Close them, or add them to "+gapsFile+" with a reason:", fresh)
	section("BROKEN  No SDK has these gaps any more. Remove them from "+gapsFile+":", outdated)
	result := "kept   "
	if ok = len(fresh)+len(outdated) == 0; !ok {
		result = "BROKEN "
	}
	fmt.Fprintf(&b, "%s gaps: %d accepted, %d new, %d outdated\n", result, len(found)-len(fresh), len(fresh), len(outdated))
	return b.String(), ok
}
