package input

import (
	"net/url"
	"strings"
)

// EscapedPath returns the path of a received URL with the segments that the client has sent.
//
// [url.URL.EscapedPath] ignores the client's escapes if the path also has a character that should have been escaped, such
// as "|", which browsers send as it is. Then "%2F" in a segment would become a separator.
func EscapedPath(u *url.URL) string {
	if u.RawPath == "" {
		return u.EscapedPath()
	}
	var path strings.Builder
	for i := range len(u.RawPath) {
		char := u.RawPath[i : i+1]
		if char != "/" && char != "%" {
			char = url.PathEscape(char)
		}
		path.WriteString(char)
	}
	return path.String()
}
