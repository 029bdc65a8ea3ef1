package ports

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

// nginxConfig streams both ways, as a port does. It keeps its connections to the upstream, writes no access log, and has larger
// buffers than the default, with which bulk would be needlessly slow.
const nginxConfig = `daemon off;
worker_processes auto;
pid NAME.pid;
error_log stderr;
events { worker_connections 1024; }
http {
	access_log off;
	client_body_temp_path NAME-files;
	proxy_temp_path NAME-files;
	fastcgi_temp_path NAME-files;
	scgi_temp_path NAME-files;
	uwsgi_temp_path NAME-files;
	keepalive_requests 1000000000;
	map $http_upgrade $upstream_connection { default upgrade; "" ""; }
	upstream next {
		server UPSTREAM;
		keepalive 128;
		keepalive_requests 1000000000;
	}
	server {
		listen ADDRESS reuseport;
		client_max_body_size 0;
		client_body_buffer_size 64k;
		location / {
			proxy_pass http://next;
			proxy_http_version 1.1;
			proxy_set_header Upgrade $http_upgrade;
			proxy_set_header Connection $upstream_connection;
			proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
			proxy_buffering off;
			proxy_request_buffering off;
			proxy_buffer_size 64k;
			proxy_buffers 4 64k;
		}
	}
}
`

// nginxProgram also finds Debian's nginx, which is only in the PATH of root.
func nginxProgram() string {
	if path, err := exec.LookPath("nginx"); err == nil {
		return path
	}
	return "/usr/sbin/nginx"
}

// startNginx starts a proxy for the address upstream, and returns its own address. It doesn't wait until the proxy listens.
func startNginx(ctx context.Context, site *testbed.Site, name, upstream string) (string, error) {
	free, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	address, file := free.Addr().String(), filepath.Join(site.Dir, name+".conf")
	_ = free.Close()
	config := strings.NewReplacer("NAME", name, "UPSTREAM", upstream, "ADDRESS", address).Replace(nginxConfig)
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		return "", err
	}
	return address, site.Launch(name, nil, nginxProgram(), "-e", "stderr", "-p", site.Dir, "-c", file)
}
