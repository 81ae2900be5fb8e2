// Nodes as an API server sees them: the requests of kubelets, and of what runs on each machine, without machines.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"time"

	coordination "k8s.io/api/coordination/v1"
	core "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

const (
	leases  = "kube-node-lease"
	renewal = 10 * time.Second // of the lease, by a kubelet's defaults
	report  = 5 * time.Minute  // of a status that has not changed
)

// watched has what the programs of one machine watch beside its own pods, each for itself.
var watched = []string{
	"/api/v1/services", "/apis/storage.k8s.io/v1/csidrivers", "/apis/node.k8s.io/v1/runtimeclasses", // kubelet
	"/api/v1/services", "/apis/discovery.k8s.io/v1/endpointslices", // kube-proxy
	"/api/v1/nodes", // flannel
	"/api/v1/pods", "/api/v1/nodes", "/api/v1/namespaces", "/apis/networking.k8s.io/v1/networkpolicies",
}

func main() {
	kubeconfig := flag.String("kubeconfig", "", "of an administrator")
	first, count := flag.Int("first", 1, "the first Node's number"), flag.Int("count", 1, "how many Nodes")
	flag.Parse()
	for number := *first; number < *first+*count; number++ {
		go join(*kubeconfig, number)
		time.Sleep(50 * time.Millisecond)
	}
	select {}
}

func join(kubeconfig string, number int) {
	ctx, client := context.Background(), connect(kubeconfig)
	name := fmt.Sprintf("simulated-%d", number)
	node := &core.Node{
		ObjectMeta: meta.ObjectMeta{Name: name, Labels: map[string]string{core.LabelOSStable: "linux"}},
		Status:     status(fmt.Sprintf("10.200.%d.%d", number/250, number%250+1)),
	}
	retry(name, func() error {
		if _, err := client.CoreV1().Nodes().Create(ctx, node, meta.CreateOptions{}); !apierrors.IsAlreadyExists(err) {
			return err
		}
		return nil
	})
	for _, path := range watched {
		go watch(ctx, client.CoreV1().RESTClient(), path)
	}
	go runPods(ctx, client, name)
	go refresh(ctx, client, name)
	renew(ctx, client, name)
}

// connect gives a Node a connection of its own: configurations without a dialer share theirs.
func connect(kubeconfig string) *kubernetes.Clientset {
	config, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		log.Fatal(err)
	}
	config.UserAgent, config.QPS, config.ContentType = "simulated-node", -1, "application/vnd.kubernetes.protobuf"
	config.Dial = (&net.Dialer{Timeout: 10 * time.Second}).DialContext
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func status(address string) core.NodeStatus {
	room := core.ResourceList{
		core.ResourceCPU: resource.MustParse("2"), core.ResourceMemory: resource.MustParse("8Gi"),
		core.ResourcePods: resource.MustParse("110"),
	}
	now := meta.Now()
	return core.NodeStatus{
		Capacity: room, Allocatable: room,
		Addresses: []core.NodeAddress{{Type: core.NodeInternalIP, Address: address}},
		Conditions: []core.NodeCondition{{
			Type: core.NodeReady, Status: core.ConditionTrue, Reason: "Simulated", LastHeartbeatTime: now, LastTransitionTime: now,
		}},
	}
}

// watch reads a collection as an informer does, and forgets it.
func watch(ctx context.Context, client rest.Interface, path string) {
	for {
		stream, err := client.Get().AbsPath(path).Param("watch", "true").Param("allowWatchBookmarks", "true").
			Param("sendInitialEvents", "true").Param("resourceVersionMatch", "NotOlderThan").Stream(ctx)
		if err == nil {
			_, _ = io.Copy(io.Discard, stream)
			_ = stream.Close()
		}
		time.Sleep(time.Second)
	}
}

// runPods says of each pod of the Node that it runs, and removes those that are to end.
func runPods(ctx context.Context, client *kubernetes.Clientset, name string) {
	initial := true
	options := meta.ListOptions{
		FieldSelector: "spec.nodeName=" + name, AllowWatchBookmarks: true, SendInitialEvents: &initial,
		ResourceVersionMatch: meta.ResourceVersionMatchNotOlderThan,
	}
	for ; ; time.Sleep(time.Second) {
		found, err := client.CoreV1().Pods("").Watch(ctx, options)
		if err != nil {
			continue
		}
		for event := range found.ResultChan() {
			if pod, ok := event.Object.(*core.Pod); ok && pod.Name != "" {
				run(ctx, client, pod)
			}
		}
	}
}

func run(ctx context.Context, client *kubernetes.Clientset, pod *core.Pod) {
	pods := client.CoreV1().Pods(pod.Namespace)
	if pod.DeletionTimestamp != nil {
		_ = pods.Delete(ctx, pod.Name, *meta.NewDeleteOptions(0))
		return
	}
	if pod.Status.Phase == core.PodRunning {
		return
	}
	pod.Status.Phase = core.PodRunning
	for _, condition := range []core.PodConditionType{core.PodInitialized, core.ContainersReady, core.PodReady} {
		pod.Status.Conditions = append(pod.Status.Conditions, core.PodCondition{Type: condition, Status: core.ConditionTrue})
	}
	_, _ = pods.UpdateStatus(ctx, pod, meta.UpdateOptions{}) // after a conflict the next event comes
}

// refresh sends the Node's status again.
func refresh(ctx context.Context, client *kubernetes.Clientset, name string) {
	for time.Sleep(rand.N(report)); ; time.Sleep(report) {
		if node, err := client.CoreV1().Nodes().Get(ctx, name, meta.GetOptions{}); err == nil {
			for i := range node.Status.Conditions {
				node.Status.Conditions[i].LastHeartbeatTime = meta.Now()
			}
			_, _ = client.CoreV1().Nodes().UpdateStatus(ctx, node, meta.UpdateOptions{})
		}
	}
}

func renew(ctx context.Context, client *kubernetes.Clientset, name string) {
	seconds, now := int32(40), meta.NowMicro()
	lease := &coordination.Lease{
		ObjectMeta: meta.ObjectMeta{Name: name, Namespace: leases},
		Spec:       coordination.LeaseSpec{HolderIdentity: &name, LeaseDurationSeconds: &seconds, RenewTime: &now},
	}
	api := client.CoordinationV1().Leases(leases)
	// A request that timed out may have been applied: after an error, go on from the stored Lease.
	keep := func(written *coordination.Lease, err error) error {
		if err == nil {
			lease = written
		} else if stored, missing := api.Get(ctx, name, meta.GetOptions{}); missing == nil {
			lease = stored
			return nil
		}
		return err
	}
	retry(name, func() error { return keep(api.Create(ctx, lease, meta.CreateOptions{})) })
	for time.Sleep(rand.N(renewal)); ; time.Sleep(renewal) {
		now := meta.NowMicro()
		lease.Spec.RenewTime = &now
		if err := keep(api.Update(ctx, lease, meta.UpdateOptions{})); err != nil {
			log.Printf("%s: lease: %v", name, err)
		}
	}
}

func retry(name string, act func() error) {
	for err := act(); err != nil; err = act() {
		log.Printf("%s: %v", name, err)
		time.Sleep(time.Second)
	}
}
