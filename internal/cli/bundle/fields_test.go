package bundle

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// leakyTexts returns texts in the forms in which credentials turn up.
func leakyTexts() []string {
	return []string{
		"CANARY", "Q0FOQVJZ CANARY", "clone https://ada:CANARY@example.org/repo now", "https://CANARY@example.org", "https://ada:pa/CANARY@example.org/x",
		"get https://s3.example.org/b?X-Amz=CANARY&b=1 ok", "Authorization: Bearer CANARY123456", "password=CANARY rest", "DB_PASSWORD: CANARY",
		`{"token":"CANARY","x":1}`, `body {\"password\":\"CANARY\"}`, "run --api-token CANARY -v", "AWS_SECRET_ACCESS_KEY=CANARY", "id AKIACANARY123456789 used",
		"jwt eyJCANARYaaa.eyJCANARYbbb.CANARY_x", "ghp_CANARYCANARYCANARY", "-----BEGIN RSA PRIVATE KEY-----\nCANARY\n",
		"<SecretAccessKey>CANARY/+=</SecretAccessKey>", "Cookie: a=b; session=CANARY", "next=token%3DCANARY%26a", "Liveness probe failed: printed CANARY",
	}
}

func leakyPod(text string) *corev1.Pod {
	exec := &corev1.ExecAction{Command: []string{"login", text}}
	container := corev1.Container{
		Name: "runtime", Image: "jupyter", Env: []corev1.EnvVar{{Name: "PIN", Value: text}}, Command: []string{text}, Args: []string{"--key=" + text},
		LivenessProbe: &corev1.Probe{ProbeHandler: corev1.ProbeHandler{HTTPGet: &corev1.HTTPGetAction{Path: text, HTTPHeaders: []corev1.HTTPHeader{{Value: text}}}}},
		Lifecycle:     &corev1.Lifecycle{PostStart: &corev1.LifecycleHandler{Exec: exec}},
	}
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: "sandbox", Namespace: "runtimes", UID: "uid-1", Annotations: map[string]string{
			"note": text, agentconfig.Annotation: "kinds: {git: {proxy: " + text + "}}",
		}},
		Spec: corev1.PodSpec{
			InitContainers: []corev1.Container{container}, Containers: []corev1.Container{container},
			EphemeralContainers: []corev1.EphemeralContainer{{EphemeralContainerCommon: corev1.EphemeralContainerCommon(container)}},
			Volumes: []corev1.Volume{
				{VolumeSource: corev1.VolumeSource{CSI: &corev1.CSIVolumeSource{VolumeAttributes: map[string]string{"k": text}}}},
				{VolumeSource: corev1.VolumeSource{FlexVolume: &corev1.FlexVolumeSource{Options: map[string]string{"k": text}}}},
			},
		},
		Status: corev1.PodStatus{
			Message: text, Conditions: []corev1.PodCondition{{Message: text}},
			ContainerStatuses: []corev1.ContainerStatus{{
				State:                corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "PostStartHookError", Message: text}},
				LastTerminationState: corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{Message: text}},
			}},
		},
	}
}

func encode(t *testing.T, v any) string {
	t.Helper()
	b, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func TestTextFromOtherProgramsNeverReachesTheBundle(t *testing.T) {
	for _, text := range leakyTexts() {
		pod := leakyPod(text)
		record := encode(t, map[string]any{"msg": "failed", "error": text, "token": text, "Cookie": []string{text}, "target": map[string]string{"k": text}})
		for name, got := range map[string]any{
			"Pod":          Pod(pod),
			"DaemonSet":    DaemonSets([]appsv1.DaemonSet{{ObjectMeta: pod.ObjectMeta, Spec: appsv1.DaemonSetSpec{Template: corev1.PodTemplateSpec{ObjectMeta: pod.ObjectMeta, Spec: pod.Spec}}}}),
			"Node":         Node(&corev1.Node{ObjectMeta: pod.ObjectMeta, Status: corev1.NodeStatus{Conditions: []corev1.NodeCondition{{Message: text}}}}),
			"Event":        Events([]corev1.Event{{ObjectMeta: pod.ObjectMeta, ReportingController: "kubelet", Reason: "Unhealthy", Message: text}}),
			"MountBinding": MountBindings([]v1alpha1.MountBinding{{ObjectMeta: pod.ObjectMeta, Status: v1alpha1.MountBindingStatus{Conditions: []metav1.Condition{{Message: text}}}}}, pod.Name),
			"problems":     HolderProblems(holder.Problems{"image/app": {Code: grant.CodePullFailed, Message: text}}),
			"reason":       Reason(grant.CodeHolderFailed, text) + Reason("", "tools: PULL_FAILED: "+text),
			"MountBinding of an image": MountBindings([]v1alpha1.MountBinding{{
				Spec:   v1alpha1.MountBindingSpec{Mounts: []v1alpha1.Mount{{Image: &v1alpha1.ImageSource{}}}},
				Status: v1alpha1.MountBindingStatus{Pods: []v1alpha1.PodStatus{{Name: pod.Name, Message: text}}},
			}}, pod.Name),
			"log": string(Log([]byte(record+"\n"+text+"\npanic: "+text+"\nuid-1/photos ID: "+text+"\n"), pod, nil)),
		} {
			if out := encode(t, got); strings.Contains(out, "CANARY") {
				t.Errorf("%s with %q: %s", name, text, out)
			}
		}
		if !reflect.DeepEqual(pod, leakyPod(text)) {
			t.Error("the Pod was modified")
		}
	}
}

func TestAURLWithACredentialIsOmittedFromSourcesAndOurOwnMessages(t *testing.T) {
	for _, source := range []string{"https://ada:CANARY@example.org/x", "https://s3.example.org/b?X-Amz-Signature=CANARY", "bucket/key?sig=CANARY"} {
		message := "cannot mount " + source
		view := &nodeview.Node{Reason: message, Supervisor: &nodeview.Supervisor{Reason: message}, CopyOnWrite: &nodeview.CopyOnWrite{Problem: message}, Pods: []nodeview.Pod{{
			UID: "uid-1", Held: []nodeview.Held{{Reason: message}}, Status: &grant.Status{Messages: map[string]string{"x": message}},
			Mounts: []nodeview.Mount{{Kind: grant.KindFiles, Source: source, Revision: "CANARY"}},
		}}}
		out := encode(t, []any{
			AgentView(view, "uid-1"),
			Events([]corev1.Event{{ReportingController: agentComponent, Message: message}}),
			MountBindings([]v1alpha1.MountBinding{{
				Spec:   v1alpha1.MountBindingSpec{Mounts: []v1alpha1.Mount{{Git: &v1alpha1.GitSource{URL: source}}}, Attachments: []v1alpha1.Attachment{{Source: source}}},
				Status: v1alpha1.MountBindingStatus{Pods: []v1alpha1.PodStatus{{Name: "sandbox", Message: message}}},
			}}, "sandbox"),
			string(Log([]byte(encode(t, map[string]string{"msg": message, "source": source})), leakyPod(""), nil)),
		})
		if strings.Contains(out, "CANARY") {
			t.Errorf("%q: %s", source, out)
		}
	}
}

func TestAPinnedImageIsNotMistakenForACredential(t *testing.T) {
	image := "registry.example.org:5000/tools:v1@sha256:" + strings.Repeat("a", 64)
	if got := Message(image); got != image {
		t.Errorf("got %q", got)
	}
	if got := Message("ada:CANARY@" + image); got != Omitted {
		t.Errorf("with a password: %q", got)
	}
}

func TestTheAgentsEventsKeepTheirMessage(t *testing.T) {
	const message = `data: "datasets/none" does not exist`
	if got := Events([]corev1.Event{{Source: corev1.EventSource{Component: agentComponent}, Message: message}}); got[0]["message"] != message {
		t.Errorf("%v", got)
	}
}

func TestALogKeepsThisPodsRecordsAndTheOutlineOfACrash(t *testing.T) {
	const log = `{"msg":"starting","version":"v1"}
{"msg":"unmount failed","pod":{"UID":"uid-1","Name":"sandbox"},"target":"ada","try":2,"error":"umount /x: device or resource busy"}
{"msg":"an earlier Pod","pod":{"UID":"uid-0","Namespace":"runtimes","Name":"sandbox"}}
{"msg":"audit","pod":"sandbox","pod_uid":"uid-1","action":"mount"}
{"msg":"audit","pod":"sandbox","pod_uid":"uid-2","action":"refuse"}
panic: index out of range

goroutine 7 [chan receive, 2 minutes]:
main.f(0xc000012345)
	example.org/m@v1.2.3/f.go:12 +0x1d
`
	const want = `{"msg":"starting","version":"v1"}
{"causes":["device or resource busy"],"error":"(omitted)","msg":"unmount failed","target":"ada","try":2}
{"action":"mount","msg":"audit"}
panic:
goroutine 7 [chan receive, 2 minutes]:
	example.org/m@v1.2.3/f.go:12
`
	if got := string(Log([]byte(log), leakyPod(""), nil)); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
