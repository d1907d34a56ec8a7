// Command flannel connects the pods of a lab's node to those of the others, with flannel's VXLAN backend.
//
// It makes the calls of flanneld with --kube-subnet-mgr. flanneld itself would need the modules of all other backends.
// The environment variable NODE_NAME names the Node.
package main

import (
	"context"
	"fmt"
	"os"
	"sync"

	"github.com/flannel-io/flannel/pkg/backend"
	_ "github.com/flannel-io/flannel/pkg/backend/vxlan"
	"github.com/flannel-io/flannel/pkg/ipmatch"
	"github.com/flannel-io/flannel/pkg/subnet/kube"
)

const annotationPrefix = "flannel.alpha.coreos.com"

func main() {
	if len(os.Args) != 4 {
		fmt.Fprintln(os.Stderr, "usage: flannel KUBECONFIG NET-CONF.JSON INTERFACE")
		os.Exit(2)
	}
	if err := run(context.Background(), os.Args[1], os.Args[2], os.Args[3]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, kubeconfig, netConf, device string) error {
	subnets, err := kube.NewSubnetManager(ctx, "", kubeconfig, annotationPrefix, netConf, true)
	if err != nil {
		return err
	}
	config, err := subnets.GetNetworkConfig(ctx)
	if err != nil {
		return err
	}
	family, err := ipmatch.GetIPFamily(config.EnableIPv4, config.EnableIPv6)
	if err != nil {
		return err
	}
	uplink, err := ipmatch.LookupExtIface(device, "", "", family, ipmatch.PublicIPOpts{})
	if err != nil {
		return err
	}
	vxlan, err := backend.NewManager(ctx, subnets, uplink).GetBackend(config.BackendType)
	if err != nil {
		return err
	}
	var tasks sync.WaitGroup
	network, err := vxlan.RegisterNetwork(ctx, &tasks, config)
	if err != nil {
		return err
	}
	tasks.Go(func() { network.Run(ctx) })
	// This sets the condition NetworkUnavailable of the Node to False.
	if err := subnets.CompleteLease(ctx, network.Lease(), &tasks); err != nil {
		return err
	}
	tasks.Wait()
	return nil
}
