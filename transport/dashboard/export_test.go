package dashboard

// These errors reach the browser only as text.
var (
	ErrNoMatchingLogin = errNoMatchingLogin
	ErrForeignIDToken  = errForeignIDToken
)
