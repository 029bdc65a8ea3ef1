package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

// portProbe, publicPortProbe, sizedPortProbe and folderPortProbe are the classes with "ports" in their names.
type portProbe struct {
	probe

	Web, Own limpet.Port

	server *http.Server // nil until the step "listen"
}

type publicPortProbe struct {
	probe

	Web limpet.Port `address:"public"`
	Own limpet.Port
}

type sizedPortProbe struct {
	portProbe

	GPU limpet.Resource
}

type folderPortProbe struct {
	folderProbe

	Web, Own limpet.Port
}

func declarePorts(c *limpet.Client, name string) limpet.AnyClass {
	options := limpet.ClassOptions{MaxKeys: 3, Saves: limpet.OnLeave}
	if strings.Contains(name, "idle") {
		options.Idle = 2 * time.Second
	}
	switch {
	case strings.Contains(name, "folder"):
		class := limpet.NewClass(c, qualify(name), func() *folderPortProbe {
			p := new(folderPortProbe)
			p.client = c
			p.usePorts = func(ctx context.Context, s step) error { return useServer(ctx, p.Web, s, p.Key, p.Folder.Path()) }
			return p
		}, limpet.ClassOptions{})
		limpet.NewMethod(class, "run", (*folderPortProbe).run)
		return class
	case strings.Contains(name, "public"):
		class := limpet.NewClass(c, qualify(name), func() *publicPortProbe {
			p := new(publicPortProbe)
			p.client = c
			p.usePorts = func(ctx context.Context, s step) error { return useServer(ctx, p.Web, s, p.Key, "") }
			return p
		}, options)
		limpet.NewMethod(class, "run", (*publicPortProbe).run)
		return class
	case strings.Contains(name, "sized"):
		class := limpet.NewClass(c, qualify(name), func() *sizedPortProbe {
			p := new(sizedPortProbe)
			p.client, p.usePorts, p.amount = c, p.doPortStep, func() float64 { return p.GPU.Amount() }
			return p
		}, options)
		class.SetAmount(readAmount)
		limpet.NewMethod(class, "run", (*sizedPortProbe).run)
		return class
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
	case "serve", "output":
		return useServer(ctx, p.Web, s, p.Key, "")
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

// useServer stores the port's output in a file, or starts the command in the step's JSON text. Its directory is dir, unless the
// command names another.
func useServer(ctx context.Context, port limpet.Port, s step, key, dir string) error {
	if s.Do == "output" {
		text, err := port.Output(ctx)
		return errors.Join(err, os.WriteFile(fileOf(key, "output.new"), []byte(text), 0o600), os.Rename(fileOf(key, "output.new"), fileOf(key, "output")))
	}
	command := struct {
		Args []string          `json:"arguments"`
		Dir  string            `json:"cwd"`
		Env  map[string]string `json:"env"`
		Wait bool              `json:"wait"`
	}{Dir: dir, Wait: true}
	if err := json.Unmarshal([]byte(s.Text), &command); err != nil {
		return err
	}
	return port.Start(ctx, limpet.Command{Args: command.Args, Dir: command.Dir, Env: command.Env, NoWait: !command.Wait})
}
