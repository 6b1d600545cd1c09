<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 https://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>warren</groupId>
    <artifactId>warren-spring-parent</artifactId>
    <version>0.6.0</version>
  </parent>

  <artifactId>warren-spring-boot4-starter</artifactId>
  <name>Warren's starter for Spring Boot 4</name>
  <description>Everything that reliable messages need in an application with Spring Boot 4</description>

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
      <artifactId>spring-boot-starter-rabbitmq</artifactId>
      <version>${spring-boot-4.version}</version>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-jdbc</artifactId>
      <version>${spring-boot-4.version}</version>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-jackson</artifactId>
      <version>${spring-boot-4.version}</version>
    </dependency>
  </dependencies>
</project>
