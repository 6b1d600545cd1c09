<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- Only lists the jars that clients.py downloads. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>warren</groupId>
  <artifactId>mqtt-tests</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>com.hivemq</groupId>
      <artifactId>hivemq-mqtt-client</artifactId>
      <version>1.4.2</version>
    </dependency>
  </dependencies>
</project>
