package definition

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// RateLimitUnits is the strategy of rate limits. It is not part of the SDKs' protocol. Task runs wait for the next
// window if too few units are left.
const RateLimitUnits LimitStrategy = 200

// Undeclared is the value of Rate.Limit for a task that uses a rate limit without declaring its size. The size is then
// set with a separate call. The SDKs send the same number.
const Undeclared = -1

// Rate describes which rate limit a task uses, and how many units each attempt needs.
type Rate struct {
	// Name is the key, or the expression that computes the key.
	Name string
	// Units is the number of units for each attempt. Limit is the number of units in each window. If expressions
	// compute them, these fields are not used.
	Units, Limit int64
	Window       time.Duration
}

// rateWindows lists the possible windows, indexed by their number in the SDKs' protocol. All months have 30 days and
// all years have 365.
var rateWindows = [...]struct { //nolint:gochecknoglobals // a table that is never changed
	name string
	time.Duration
}{
	{"SECOND", time.Second},
	{"MINUTE", time.Minute},
	{"HOUR", time.Hour},
	{"DAY", 24 * time.Hour},
	{"WEEK", 7 * 24 * time.Hour},
	{"MONTH", 30 * 24 * time.Hour},
	{"YEAR", 365 * 24 * time.Hour},
}

// Window returns the length of the window with the given number in the SDKs' protocol, or 0 if the number is unknown.
func Window(number int32) time.Duration {
	if number < 0 || int(number) >= len(rateWindows) {
		return 0
	}
	return rateWindows[number].Duration
}

// WindowNamed returns the length of the window with the given name, such as "minute", or 0 if the name is unknown.
func WindowNamed(name string) time.Duration {
	for _, w := range rateWindows {
		if strings.EqualFold(w.name, name) {
			return w.Duration
		}
	}
	return 0
}

// WindowNames returns the names of all windows in lower case, the shortest window first.
func WindowNames() (names []string) {
	for _, w := range rateWindows {
		names = append(names, strings.ToLower(w.name))
	}
	return names
}

// WindowName returns the name of the window with the given length.
func WindowName(d time.Duration) string {
	for _, w := range rateWindows {
		if w.Duration == d {
			return w.name
		}
	}
	return d.String()
}

// parseRateLimits converts the rate limits of a task.
func parseRateLimits(in []*limpetv1.RateLimit) (out []Limit) {
	for _, r := range in {
		units, numbered := parseNumber(r.GetUnitsExpression())
		if r.GetUnitsExpression() == "" {
			units, numbered = int64(cmp.Or(r.GetUnits(), 1)), true
		}
		limit, limited := parseNumber(r.GetLimitExpression())
		if r.GetLimitExpression() == "" {
			limit, limited = Undeclared, true
		}
		l := Limit{Strategy: RateLimitUnits, Rate: &Rate{
			Name: cmp.Or(r.GetKeyExpression(), r.GetKey()), Units: units, Limit: limit, Window: cmp.Or(Window(r.GetWindow()), time.Minute),
		}}
		// Fixed numbers need no expression. But if they are impossible, for example more units than the limit, use an
		// expression anyway: only the code for expressions can fail a task run with a reason.
		exceedsLimit := limit != Undeclared && units > limit
		if !numbered || !limited || r.GetKeyExpression() != "" || exceedsLimit || units < 0 {
			key := strconv.Quote(r.GetKey())
			if r.GetKeyExpression() != "" {
				key = "(" + r.GetKeyExpression() + "\n)" // the line break ends a comment in the expression
			}
			l.Expression = numberPrefixExpression(r.GetUnitsExpression(), units, numbered) + numberPrefixExpression(r.GetLimitExpression(), limit, limited) + key
			var parts []Part
			if !numbered {
				parts = append(parts, Part{"units_expr", r.GetUnitsExpression(), NumberText(r.GetUnitsExpression())})
			}
			if !limited {
				parts = append(parts, Part{"limit_values_expr", r.GetLimitExpression(), NumberText(r.GetLimitExpression())})
			}
			if r.GetKeyExpression() != "" {
				parts = append(parts, Part{"key_expr", r.GetKeyExpression(), r.GetKeyExpression()})
			}
			l.declaredParts = &parts
		}
		out = append(out, l)
	}
	return out
}

// parseNumber parses an expression that is only a number.
func parseNumber(expression string) (int64, bool) {
	n, err := strconv.ParseInt(strings.TrimSpace(expression), 10, 64)
	return n, err == nil
}

// numberPrefixExpression returns the part of an expression that produces a number and a space. [Rate.ParseResult]
// splits the result at these spaces. If isNumber is true, the number is n. Otherwise, expression computes it.
func numberPrefixExpression(expression string, n int64, isNumber bool) string {
	if isNumber {
		return "'" + strconv.FormatInt(n, 10) + " '+"
	}
	return NumberText(expression) + "+' '+"
}

// NumberText returns an expression that converts a number to text, without any decimal places.
func NumberText(expression string) string { return "string(int(" + expression + "\n))" }

// ParseResult parses the result of a rate limit's expression. It returns the key, and a copy of r with the units and
// the limit.
func (r *Rate) ParseResult(value string) (key string, found Rate) {
	found = *r
	parts := strings.SplitN(value, " ", 3)
	if len(parts) < 3 {
		return value, found
	}
	found.Units, _ = parseNumber(parts[0])
	found.Limit, _ = parseNumber(parts[1])
	return parts[2], found
}
