// Package files writes files that are either complete or absent, even after a power failure or on a full disk. It also
// locks files, protects them from access by other users, finds a directory for temporary files, and recognizes errors
// of the disk that libraries have converted to text.
package files
