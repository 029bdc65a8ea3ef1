// Package docs has the handbook, so that each node can show the pages of its own version.
package docs

import "embed"

// Pages has the Markdown and the pictures. index.md lists the pages, in the order in which they are read.
//
//go:embed *.md classes cluster img reference workflows
var Pages embed.FS
