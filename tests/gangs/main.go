// Command gangs runs the controller of JobSet or of LeaderWorkerSet in a pod of a lab, with its webhooks.
//
// Both serve their webhook for pods at the same path, so each needs a process of its own.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"k8s.io/apimachinery/pkg/runtime"
	clientscheme "k8s.io/client-go/kubernetes/scheme"
	"k8s.io/klog/v2"
	ctrl "sigs.k8s.io/controller-runtime"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"
	"sigs.k8s.io/controller-runtime/pkg/webhook"
	jobset "sigs.k8s.io/jobset/api/jobset/v1alpha2"
	jobsetcontrollers "sigs.k8s.io/jobset/pkg/controllers"
	jobsetwebhooks "sigs.k8s.io/jobset/pkg/webhooks"
	lws "sigs.k8s.io/lws/api/leaderworkerset/v1"
	lwscontrollers "sigs.k8s.io/lws/pkg/controllers"
	lwswebhooks "sigs.k8s.io/lws/pkg/webhooks"
)

// The setup of each controller, by the name of its add-on.
var setups = map[string]func(context.Context, ctrl.Manager) error{
	"jobset":          setUpJobSet,
	"leaderworkerset": setUpLeaderWorkerSet,
}

func main() {
	if len(os.Args) != 2 || setups[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage: gangs jobset|leaderworkerset")
		os.Exit(2)
	}
	if err := run(setups[os.Args[1]]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(setUp func(context.Context, ctrl.Manager) error) error {
	ctrl.SetLogger(klog.Background())
	scheme := runtime.NewScheme()
	if err := errors.Join(clientscheme.AddToScheme(scheme), jobset.AddToScheme(scheme), lws.AddToScheme(scheme)); err != nil {
		return err
	}
	manager, err := ctrl.NewManager(ctrl.GetConfigOrDie(), ctrl.Options{
		Scheme:        scheme,
		Metrics:       metrics.Options{BindAddress: "0"},
		WebhookServer: webhook.NewServer(webhook.Options{CertDir: "/config"}),
	})
	if err != nil {
		return err
	}
	ctx := ctrl.SetupSignalHandler()
	if err := setUp(ctx, manager); err != nil {
		return err
	}
	return manager.Start(ctx)
}

func setUpJobSet(ctx context.Context, manager ctrl.Manager) error {
	client, scheme, events := manager.GetClient(), manager.GetScheme(), manager.GetEventRecorder("jobset")
	return errors.Join(
		jobsetcontrollers.SetupJobSetIndexes(ctx, manager.GetFieldIndexer()),
		jobsetcontrollers.SetupPodIndexes(ctx, manager.GetFieldIndexer()),
		jobsetcontrollers.NewJobSetReconciler(client, scheme, events).SetupWithManager(manager),
		jobsetwebhooks.Setup(manager),
	)
}

func setUpLeaderWorkerSet(_ context.Context, manager ctrl.Manager) error {
	client, scheme, events := manager.GetClient(), manager.GetScheme(), manager.GetEventRecorder("leaderworkerset")
	return errors.Join(
		lwscontrollers.SetupIndexes(manager.GetFieldIndexer()),
		lwscontrollers.NewLeaderWorkerSetReconciler(client, scheme, events).SetupWithManager(manager),
		lwscontrollers.NewPodReconciler(client, scheme, events, nil).SetupWithManager(manager),
		lwswebhooks.SetupLeaderWorkerSetWebhook(manager),
		lwswebhooks.NewPodWebhook(nil).Setup(manager),
	)
}
