import java.time.Duration;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.RestartStrategyOptions;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Copies a topic with Flink's exactly-once sink. Arguments: brokers, input, output, naming strategy.
 *
 * <p>It fails once at each record that begins with "fail", and goes on from its last checkpoint.
 */
public final class Copy {
    private static final Set<String> FAILED = ConcurrentHashMap.newKeySet();

    public static void main(String[] arguments) throws Exception {
        String brokers = arguments[0];
        String output = arguments[2];
        Configuration settings = new Configuration();
        settings.set(RestartStrategyOptions.RESTART_STRATEGY, "fixed-delay");
        settings.set(RestartStrategyOptions.RESTART_STRATEGY_FIXED_DELAY_ATTEMPTS, 20);
        settings.set(RestartStrategyOptions.RESTART_STRATEGY_FIXED_DELAY_DELAY, Duration.ofMillis(200));
        StreamExecutionEnvironment job = StreamExecutionEnvironment.createLocalEnvironment(1, settings);
        job.enableCheckpointing(1000);

        KafkaSource<String> source = KafkaSource.<String>builder()
                .setBootstrapServers(brokers)
                .setTopics(arguments[1])
                .setValueOnlyDeserializer(new SimpleStringSchema())
                .build();
        KafkaSink<String> sink = KafkaSink.<String>builder()
                .setBootstrapServers(brokers)
                .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                        .setTopic(output)
                        .setValueSerializationSchema(new SimpleStringSchema())
                        .build())
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(output)
                .setTransactionNamingStrategy(TransactionNamingStrategy.valueOf(arguments[3]))
                .setProperty("transaction.timeout.ms", "900000")
                .build();
        job.fromSource(source, WatermarkStrategy.noWatermarks(), "input").map(Copy::failOnce).sinkTo(sink);
        job.execute();
    }

    private static String failOnce(String record) {
        if (record.startsWith("fail") && FAILED.add(record)) {
            throw new IllegalStateException(record);
        }
        return record;
    }
}
