package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/go-logr/logr"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	coordination "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
)

// With three API servers, all of so many connections miss the dead one in less than 1 % of the rounds.
const controllers = 12

const renewDeadline = 10 * time.Second

// startControllers starts readers and leaders that use client-go, and a client that only opens new connections.
func startControllers(j *journal, service, pki string) {
	// client-go's default. Because it is set, the clients share no connection, as if each were a program.
	dialer := net.Dialer{Timeout: 30 * time.Second, KeepAlive: 30 * time.Second}
	connect := func(timeout time.Duration) *coordination.CoordinationV1Client {
		tls := rest.TLSClientConfig{CAFile: pki + "/ca.crt", CertFile: pki + "/admin.crt", KeyFile: pki + "/admin.key"}
		config := rest.Config{Host: "https://" + service, TLSClientConfig: tls, Dial: dialer.DialContext, Timeout: timeout}
		return must(coordination.NewForConfig(&config))
	}
	for index := range controllers {
		leases := connect(0).Leases("kube-system")
		j.inLoop("client_go", 250*time.Millisecond, func(ctx context.Context) error {
			_, err := leases.Get(ctx, "kube-scheduler", meta.GetOptions{})
			return err
		})
		j.starting.Add(1)
		// resourcelock.NewFromKubeconfig sets the same timeout.
		go lead(j, connect(renewDeadline/2), fmt.Sprintf("controller-%d-%d", os.Getpid(), index))
	}
	j.atRate("connect", func(ctx context.Context) error {
		connection, err := dialer.DialContext(ctx, "tcp", service)
		if err != nil {
			return err
		}
		return connection.Close()
	})
}

// lead holds a Lease. If its term ends, that is one failed call.
func lead(j *journal, client coordination.LeasesGetter, name string) {
	started := now()
	campaign(client, meta.ObjectMeta{Namespace: "default", Name: name}, name, func() {
		j.add("lease", started, nil)
		j.starting.Done()
	})
	j.add("lease", started, errors.New("the Lease is lost"))
}

// elect competes for a Lease in kube-system under the name of its host, as kube-vip does. It never returns.
func elect(name string) {
	client := must(coordination.NewForConfig(must(rest.InClusterConfig())))
	for {
		campaign(client, meta.ObjectMeta{Namespace: "kube-system", Name: name}, must(os.Hostname()), func() {})
	}
}

// campaign returns when a term ends. It has the times of Kubernetes' own controllers.
func campaign(client coordination.LeasesGetter, lease meta.ObjectMeta, identity string, onElected func()) {
	leaderelection.RunOrDie(logr.NewContext(context.Background(), logr.Discard()), leaderelection.LeaderElectionConfig{
		Lock: &resourcelock.LeaseLock{
			LeaseMeta:  lease,
			Client:     client,
			LockConfig: resourcelock.ResourceLockConfig{Identity: identity},
		},
		LeaseDuration: 15 * time.Second,
		RenewDeadline: renewDeadline,
		RetryPeriod:   2 * time.Second,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(context.Context) { onElected() },
			OnStoppedLeading: func() {},
		},
	})
}
