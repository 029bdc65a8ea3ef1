// Package api contains the description of the HTTP API. Its subpackages contain the messages of the gRPC services.
package api

import _ "embed"

// OpenAPI describes the calls under /api/v1, as an OpenAPI 3.0 document in YAML.
//
//go:embed openapi.yaml
var OpenAPI string
