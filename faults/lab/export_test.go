package lab

// Namespaces returns the reason why this process can't create network namespaces, or nil.
func Namespaces() error { return namespacesError() }
