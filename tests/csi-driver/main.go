// The node plugin of the CSI drivers in labs: csi-driver NODE DRIVER...
//
// It runs beside the kubelet and mounts volumes from an NBD server. The drivers differ only in how they attach, which
// tests/lab/src/storage does. go.mod has the versions of tests/control-plane, so both share Go's build cache.
package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	registration "k8s.io/kubelet/pkg/apis/pluginregistration/v1"
)

// The kubelet registers each socket that appears in this directory.
const registry = "/var/lib/kubelet/plugins_registry"

// The kubelet looks at that directory once a second, and must see that a socket was gone.
const restartPause = 3 * time.Second

func main() {
	log.SetFlags(log.Ltime | log.Lmicroseconds)
	if len(os.Args) < 3 {
		log.Fatal("usage: csi-driver NODE DRIVER...")
	}
	plugin := &node{name: os.Args[1], staged: map[string]*disk{}}
	ended := make(chan error)
	for _, driver := range os.Args[2:] {
		go func() { ended <- fmt.Errorf("%s: %w", driver, serve(driver, plugin)) }()
	}
	log.Fatal(<-ended)
}

// serve starts a driver again whenever its registration has failed, as happens while the API server is down. The kubelet
// tries again only for a new socket, so the sidecar of a real driver exits and is restarted.
func serve(driver string, plugin csi.NodeServer) error {
	for {
		if err := serveUntilRefused(driver, plugin); err != nil {
			return err
		}
		time.Sleep(restartPause)
	}
}

// serveUntilRefused answers the registration of a driver and its CSI calls on one socket.
func serveUntilRefused(driver string, plugin csi.NodeServer) error {
	if err := os.MkdirAll(registry, 0o750); err != nil {
		return err
	}
	socket := filepath.Join(registry, driver+".sock")
	// The socket of the last boot is still on the disk.
	if err := os.Remove(socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return err
	}
	server := grpc.NewServer(grpc.UnaryInterceptor(logCall))
	registration.RegisterRegistrationServer(server, registrar{driver: driver, server: server})
	csi.RegisterNodeServer(server, plugin)
	return server.Serve(listener)
}

func logCall(ctx context.Context, request any, call *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	response, err := handle(ctx, request)
	log.Printf("%s %v: error %v", call.FullMethod, request, err)
	return response, err
}

// registrar tells the kubelet the name of a driver.
type registrar struct {
	registration.UnimplementedRegistrationServer
	driver string
	server *grpc.Server
}

func (r registrar) GetInfo(context.Context, *registration.InfoRequest) (*registration.PluginInfo, error) {
	return &registration.PluginInfo{Type: registration.CSIPlugin, Name: r.driver, SupportedVersions: []string{"1.0.0"}}, nil
}

func (r registrar) NotifyRegistrationStatus(_ context.Context, status *registration.RegistrationStatus) (*registration.RegistrationStatusResponse, error) {
	if !status.PluginRegistered {
		// This waits for the end of the present call.
		go r.server.GracefulStop()
	}
	return &registration.RegistrationStatusResponse{}, nil
}
