package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"strings"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

// portProbe and folderPortProbe are the classes with "ports" in their names.
type portProbe struct {
	probe

	Web, Own limpet.Port

	server *http.Server // nil until the step "listen"
}

type folderPortProbe struct {
	folderProbe

	Web, Own limpet.Port
}

func declarePorts(c *limpet.Client, name string) limpet.AnyClass {
	if strings.Contains(name, "folder") {
		class := limpet.NewClass(c, qualify(name), func() *folderPortProbe {
			p := new(folderPortProbe)
			p.client = c
			p.usePorts = func(ctx context.Context, s step) error { return startServer(ctx, &p.Web, s.Text, p.Folder.Path()) }
			return p
		}, limpet.ClassOptions{})
		limpet.NewMethod(class, "run", (*folderPortProbe).run)
		return class
	}
	options := limpet.ClassOptions{MaxKeys: 3, Saves: limpet.OnLeave}
	if strings.Contains(name, "idle") {
		options.Idle = 2 * time.Second
	}
	class := limpet.NewClass(c, qualify(name), func() *portProbe {
		p := new(portProbe)
		p.client, p.usePorts = c, p.doPortStep
		return p
	}, options)
	limpet.NewMethod(class, "run", (*portProbe).run)
	return class
}

func (p *portProbe) doPortStep(ctx context.Context, s step) error {
	switch s.Do {
	case "serve":
		return startServer(ctx, &p.Web, s.Text, "")
	case "connect":
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", addressOf(&p.Web))
		if err != nil {
			return err
		}
		return errors.Join(conn.Close(), p.record("connected"))
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", addressOf(&p.Own))
	if err != nil {
		return err
	}
	answer := fmt.Appendf(nil, "%s %d", p.Key, p.Fence)
	p.server = &http.Server{
		Handler:           http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(answer) }),
		ReadHeaderTimeout: time.Minute,
	}
	go func() { log.Println("the probe's own server has ended:", p.server.Serve(listener)) }()
	return nil
}

func (p *portProbe) Close() error {
	if p.server != nil {
		return errors.Join(p.server.Close(), p.probe.Close())
	}
	return p.probe.Close()
}

func addressOf(port *limpet.Port) string { return fmt.Sprint("127.0.0.1:", port.Number()) }

// startServer starts the command in the JSON text. Its directory is dir, unless the command names another.
func startServer(ctx context.Context, port *limpet.Port, text, dir string) error {
	command := struct {
		Args []string          `json:"arguments"`
		Dir  string            `json:"cwd"`
		Env  map[string]string `json:"env"`
	}{Dir: dir}
	if err := json.Unmarshal([]byte(text), &command); err != nil {
		return err
	}
	return port.Start(ctx, limpet.Command{Args: command.Args, Dir: command.Dir, Env: command.Env})
}
