package planted

import "strings"

type lease struct {
	Reason string
	Cause  int
}

const (
	drained = "it has drained"
	moved   = "PIN_MOVED"
)

func (l *lease) GetError() string { return l.Reason }

func decide(l *lease, err error, message []byte) bool {
	if strings.HasPrefix(l.Reason, "gone") { // want "text of Reason"
		return true
	}
	if strings.Contains(strings.ToLower(err.Error()), "timeout") { // want "text of Error"
		return true
	}
	if l.Reason == "it has drained" || drained == l.Reason { // want "text of Reason" "text of Reason"
		return true
	}
	if l.Reason == moved || l.Reason == "" {
		return false
	}
	if err.Error() != l.GetError() { // want "text of Error"
		return true
	}
	switch string(message) { // want "text of message"
	case "a":
		return true
	}
	if _, _, ok := strings.Cut(l.GetError(), ":"); ok { // want "text of GetError"
		return true
	}
	return l.Reason != "" && l.Cause == 1 && strings.HasPrefix("name", "n") && len(l.Reason) > 3
}
