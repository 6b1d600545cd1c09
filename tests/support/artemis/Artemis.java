import java.io.File;
import org.apache.activemq.artemis.core.config.impl.ConfigurationImpl;
import org.apache.activemq.artemis.core.server.embedded.EmbeddedActiveMQ;

/**
 * Runs Artemis with its default journal and address settings, until standard input ends.
 * The arguments are a loopback port for AMQP 1.0 and STOMP, and a data directory.
 */
public class Artemis {
    public static void main(String[] arguments) throws Exception {
        // The prefixes give queues the addresses that they have in RabbitMQ.
        var acceptor = "tcp://127.0.0.1:" + arguments[0] + "?protocols=AMQP,STOMP;anycastPrefix=/queues/,/amq/queue/";
        var configuration = new ConfigurationImpl()
            .setSecurityEnabled(false)
            .setJMXManagementEnabled(false)
            .setMaxDiskUsage(-1)
            .addAcceptorConfiguration("clients", acceptor);
        configuration.setBrokerInstance(new File(arguments[1]));
        var server = new EmbeddedActiveMQ().setConfiguration(configuration).start();
        System.out.println("ready");
        System.in.readAllBytes();
        server.stop();
    }
}
