package say

import (
	"strconv"
	"strings"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/text/shell"
)

// Reason returns the text of a reason for people.
func Reason(r cause.Reason) string {
	text, _ := Refusal(r)
	return text
}

// Stored returns the text of a reason that clusters below level 5 store in their state. It never changes, because all
// nodes must store the same text.
func Stored(r cause.Reason) string {
	text, _ := StoredRefusal(r)
	return text
}

// Refusal returns two texts for the reason of a refused request: want describes the problem or the allowed values, and
// hint suggests the next step. The hint may be empty.
func Refusal(r cause.Reason) (want, hint string) { return refusalText(sentences, r, fillPlaceholders) }

// StoredRefusal is like [Refusal], but returns the text that clusters below level 5 store in their state, see [Stored].
func StoredRefusal(r cause.Reason) (want, hint string) {
	return refusalText(storedSentences, r, fillStoredText)
}

func refusalText(table map[cause.Code]sentence, r cause.Reason, fill func(string, cause.Reason) string) (want, hint string) {
	s, ok := table[r.Code]
	if !ok {
		return unknownReason(r), ""
	}
	return fill(s.text, r), fill(s.hint, r)
}

// End returns the text that explains the end of a task run or an attempt. This is the error message said. If there is
// none, it is the text of the reason why, or else the text of the cause c. It returns "" if there is nothing to
// explain.
func End(c cause.End, said string, why *cause.Reason) string {
	switch {
	case said != "":
		return said
	case why != nil:
		return Reason(*why)
	case c == cause.EndNone || c == cause.NotNeeded:
		return ""
	}
	return Reason(c.Because())
}

// Lease returns the text for a suspect or lost lease. It returns "" if why is nil.
func Lease(why *cause.Reason) string {
	if why == nil {
		return ""
	}
	return Reason(*why)
}

// AuditReason returns the reason for an entry in the audit log. This is the text of why if the cluster acted by itself,
// and otherwise said, the text from the operator.
func AuditReason(said string, why *cause.Reason) string {
	if why != nil {
		return Reason(*why)
	}
	return said
}

// unknownReason returns the text for a reason that this build does not know: its code and its arguments.
func unknownReason(r cause.Reason) string {
	return strings.Join(append([]string{string(r.Code)}, r.Args...), " ")
}

// fillPlaceholders replaces the placeholders of a text by the arguments of a reason:
//
//	{1}                   the first argument
//	{1q}                  the first argument in quotes
//	{1 worker}            the first argument and a noun, such as "1 worker" or "3 workers"
//	{1 worker is|workers are} the same with both forms of the noun
//	{*; }                 the reasons behind this one, separated by "; "
//	{code}                the code of the first of these reasons
//	{call}                the reasons behind this one, in the words of classes
//	{advice}              nothing; the rest of the text is left out if the reason stands behind another one
//
// Arguments are inserted unchanged, even if they contain braces. In commands, which are between backticks, arguments
// are quoted for the shell.
func fillPlaceholders(text string, r cause.Reason) string {
	parts := strings.Split(text, "`")
	for i := range parts {
		if i%2 == 1 && len(parts)%2 == 1 {
			parts[i] = fillCommand(parts[i], r)
		} else {
			parts[i] = replacePlaceholders(parts[i], r, reasonWithoutAdvice)
		}
	}
	return strings.Join(parts, "`")
}

// reasonWithoutAdvice returns the text of a reason that explains another one. For example, a lost worker explains why a
// task has failed. The advice for a task that waits for this worker would be wrong then.
func reasonWithoutAdvice(r cause.Reason) string {
	s, ok := sentences[r.Code]
	if !ok {
		return unknownReason(r)
	}
	facts, _, _ := strings.Cut(s.text, "{advice}")
	return fillPlaceholders(facts, r)
}

// fillCommand replaces the placeholders in a command line, and quotes the arguments for the shell.
func fillCommand(line string, r cause.Reason) string {
	return shell.Fill(line, func(place string) string { return placeholderValue(strings.TrimSuffix(place, "q"), r, Reason) })
}

func fillStoredText(text string, r cause.Reason) string { return replacePlaceholders(text, r, Stored) }

func replacePlaceholders(text string, r cause.Reason, reason func(cause.Reason) string) string {
	var out strings.Builder
	for {
		before, rest, found := strings.Cut(text, "{")
		out.WriteString(before)
		place, after, closed := strings.Cut(rest, "}")
		if !found || !closed {
			return out.String()
		}
		out.WriteString(placeholderValue(place, r, reason))
		text = after
	}
}

func placeholderValue(place string, r cause.Reason, reason func(cause.Reason) string) string {
	if between, all := strings.CutPrefix(place, "*"); all {
		of := make([]string, len(r.Causes))
		for i := range r.Causes {
			of[i] = reason(r.Causes[i])
		}
		return strings.Join(of, between)
	}
	if place == "call" {
		return callSummaries(r.Causes)
	}
	if place == "advice" {
		return ""
	}
	if place == "code" {
		if len(r.Causes) == 0 {
			return ""
		}
		return r.Causes[0].Code.Name()
	}
	place, noun, counted := strings.Cut(place, " ")
	number, quoted := strings.CutSuffix(place, "q")
	arg := "?"
	if at, err := strconv.Atoi(number); err == nil && at >= 1 && at <= len(r.Args) {
		if arg = r.Args[at-1]; quoted {
			arg = strconv.Quote(arg)
		}
	}
	if counted {
		return arg + " " + singularOrPlural(noun, arg == "1")
	}
	return arg
}

// singularOrPlural returns the singular or the plural of a noun: "worker has|workers have", or "worker" if the plural
// only adds an s.
func singularOrPlural(noun string, singular bool) string {
	one, many, both := strings.Cut(noun, "|")
	switch {
	case singular:
		return one
	case both:
		return many
	}
	return one + "s"
}
