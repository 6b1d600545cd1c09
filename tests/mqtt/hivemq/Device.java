import com.hivemq.client.mqtt.MqttGlobalPublishFilter;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import com.hivemq.client.mqtt.mqtt5.Mqtt5AsyncClient;
import com.hivemq.client.mqtt.mqtt5.Mqtt5Client;
import com.hivemq.client.mqtt.mqtt5.lifecycle.Mqtt5ClientConnectedContext;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;

/**
 * HiveMQ's client with the same workload, input and output as browser/run.js. It validates every packet of the server, and
 * disconnects if one violates MQTT 5. Usage: Device PORT...
 */
public class Device {
    private static final int WINDOW = 10, PHASE = 200;
    private static final List<Integer> received = new CopyOnWriteArrayList<>();
    private static final List<Boolean> sessions = new CopyOnWriteArrayList<>();
    private static final List<String> errors = new CopyOnWriteArrayList<>();
    private static final Semaphore window = new Semaphore(WINDOW);
    private static int attempts, sent;

    public static void main(String[] ports) throws Exception {
        Mqtt5AsyncClient client = Mqtt5Client.builder().identifier("device").serverHost("127.0.0.1").serverPort(Integer.parseInt(ports[0]))
            .simpleAuth().username("guest").password("guest".getBytes()).applySimpleAuth()
            .addConnectedListener(it -> sessions.add(((Mqtt5ClientConnectedContext) it).getConnAck().isSessionPresent()))
            .addDisconnectedListener(it -> {
                if (it.getCause().getClass().getSimpleName().equals("Mqtt5DisconnectException") && it.getSource().name().equals("CLIENT")) {
                    error(it.getCause());
                }
                it.getReconnector().reconnect(true).delay(200, TimeUnit.MILLISECONDS)
                    .transportConfig().serverPort(Integer.parseInt(ports[++attempts % ports.length])).applyTransportConfig();
            })
            .buildAsync();
        client.publishes(MqttGlobalPublishFilter.ALL, it -> received.add(Integer.valueOf(new String(it.getPayloadAsBytes()))));
        try {
            client.connectWith().cleanStart(false).sessionExpiryInterval(600).send().get();
            client.subscribeWith().topicFilter("data/#").qos(MqttQos.EXACTLY_ONCE).send().get();
            while (sent < PHASE) {
                publish(client);
            }
            System.out.println("loaded");
            while (System.in.available() == 0) {
                publish(client);
            }
            for (int limit = sent + PHASE; sent < limit; ) {
                publish(client);
            }
            acquire(WINDOW);
            for (int tries = 0; Set.copyOf(received).size() < sent && tries < 1200; tries++) {
                Thread.sleep(100);
            }
        } catch (Exception failure) {
            error(failure);
        }
        System.out.printf("{\"sent\": %d, \"received\": %s, \"sessions\": %s, \"errors\": %s}%n", sent, received, sessions, errors);
        System.exit(0);
    }

    private static void publish(Mqtt5AsyncClient client) throws InterruptedException {
        acquire(1);
        client.publishWith().topic("data/a.b").qos(MqttQos.fromCode(1 + sent % 2)).payload(String.valueOf(sent++).getBytes())
            .userProperties().add("unit", "1").applyUserProperties().send()
            .whenComplete((result, failure) -> {
                (failure == null ? result.getError() : java.util.Optional.of(failure)).ifPresent(Device::error);
                window.release();
            });
    }

    private static void acquire(int count) throws InterruptedException {
        if (!window.tryAcquire(count, 120, TimeUnit.SECONDS)) {
            throw new IllegalStateException("no acknowledgement");
        }
    }

    private static void error(Throwable cause) {
        errors.add('"' + cause.toString().replace('"', '\'') + '"');
    }
}
