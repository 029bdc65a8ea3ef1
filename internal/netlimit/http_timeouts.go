package netlimit

import (
	"net/http"
	"time"

	"github.com/hashicorp/go-hclog"
)

// NewHTTP returns the server for an HTTP port. Its timeouts keep slow clients from occupying connections. They leave
// enough time for writes, which wait up to 8 seconds for a leader. Profiles extend their deadline themselves.
func NewHTTP(handler http.Handler, log hclog.Logger) *http.Server {
	return &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: 10 * time.Second,
		ReadTimeout:       45 * time.Second, // the largest body needs 35 s at 1 Mbit/s
		WriteTimeout:      time.Minute,
		// A load balancer reuses connections, and answers 502 if the node closes one at that moment. So the node must wait
		// longer than the balancer. Google's load balancer, for example, closes idle connections after 600 seconds. If there
		// are too many connections, the oldest are closed earlier.
		IdleTimeout:    11 * time.Minute,
		MaxHeaderBytes: 64 << 10,
		// Without this, the server would answer OPTIONS * itself, without any limits.
		DisableGeneralOptionsHandler: true,
		ConnContext:                  WithConn,
		ErrorLog:                     log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Warn}),
	}
}
