<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 https://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>warren</groupId>
    <artifactId>warren-spring-parent</artifactId>
    <version>0.6.0</version>
  </parent>

  <artifactId>warren-spring-boot3-starter</artifactId>
  <name>Warren's starter for Spring Boot 3</name>
  <description>Everything that reliable messages need in an application with Spring Boot 3</description>

  <properties>
    <output>all</output>
  </properties>

  <dependencies>
    <dependency>
      <groupId>warren</groupId>
      <artifactId>warren-spring</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-amqp</artifactId>
      <version>${spring-boot-3.version}</version>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-jdbc</artifactId>
      <version>${spring-boot-3.version}</version>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-json</artifactId>
      <version>${spring-boot-3.version}</version>
    </dependency>
  </dependencies>
</project>
